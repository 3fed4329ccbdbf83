"""Keys for tests, made with the `openssl` command: a certificate authority and a signer of JSON Web Tokens."""

import base64
import itertools
import json
import secrets
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

KEY_TYPES = {
    "ec": ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"),
    "p384": ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-384"),
    "p521": ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-521"),
    "rsa-pss": ("-algorithm", "RSA-PSS", "-pkeyopt", "rsa_keygen_bits:2048"),
    "rsa": ("-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"),
}
LOOPBACK = "DNS:localhost,IP:127.0.0.1"
ISSUER, AUDIENCE = "https://issuer.test", "millrace"


def openssl(*arguments: object, stdin: bytes = b"") -> bytes:
    done = subprocess.run(["openssl", *map(str, arguments)], input=stdin, capture_output=True, timeout=120)
    assert done.returncode == 0, done
    return done.stdout


def write_private(path: Path, content: bytes) -> Path:
    path.touch(mode=0o600)
    path.write_bytes(content)
    return path


def new_key(path: Path, key_type: str) -> Path:
    return write_private(path, openssl("genpkey", *KEY_TYPES[key_type]))


@dataclass(frozen=True)
class Certificate:
    """Three PEM files. `keystore` holds the key and the certificate."""

    cert: Path
    key: Path
    keystore: Path


class Authority:
    """A certificate authority. `cert` is the file to trust."""

    def __init__(self, directory: Path, name: str = "test-ca", key_type: str = "ec") -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.name, self.numbers = directory, name, itertools.count(1)
        self.key, self.cert = new_key(directory / f"{name}.key", key_type), directory / f"{name}.pem"
        usage = "keyUsage=critical,keyCertSign,cRLSign"
        openssl("req", "-x509", "-key", self.key, "-subj", f"/CN={name}", "-days", 30, "-addext", usage, "-out", self.cert)

    def issue(
        self, subject: str, key_type: str = "ec", names: str = LOOPBACK, days: int = 30, usage: str = "serverAuth,clientAuth"
    ) -> Certificate:
        """`subject` is a common name, or a whole name such as `/O=Shop/CN=alice`. With `days=-1` the certificate has expired."""
        extensions = f"basicConstraints=CA:FALSE\nextendedKeyUsage={usage}\n" + (f"subjectAltName={names}\n" if names else "")
        return self.sign(subject, extensions, self, key_type, "-days", days)

    def sign(
        self, subject: str, extensions: str, issuer: "Authority | Certificate | None", key_type: str = "ec", *flags: object
    ) -> Certificate:
        """Any kind of certificate. Without an issuer it is self-signed. `flags` are those of `openssl x509`."""
        stem = self.directory / f"{self.name}-{next(self.numbers)}"
        key = new_key(Path(f"{stem}.key"), key_type)
        if extensions:
            flags += ("-extfile", write_private(Path(f"{stem}.ext"), extensions.encode()))
        request = openssl("req", "-new", "-utf8", "-key", key, "-subj", subject if subject.startswith("/") else f"/CN={subject}")
        signer = ("-CA", issuer.cert, "-CAkey", issuer.key) if issuer else ("-key", key)
        pem = openssl("x509", "-req", *signer, "-set_serial", secrets.randbits(63), *flags, stdin=request)
        cert = Path(f"{stem}.crt")
        cert.write_bytes(pem)
        return Certificate(cert, key, write_private(Path(f"{stem}.pem"), key.read_bytes() + pem))


def base64url(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()


class TokenSigner:
    """Signs tokens with RS256 or ES256. `jwks` is a file with the public key."""

    def __init__(self, directory: Path, key_id: str = "key-1", algorithm: str = "RS256") -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.key_id, self.algorithm = key_id, algorithm
        self.key = new_key(directory / f"{key_id}.key", {"RS256": "rsa", "ES256": "ec"}[algorithm])
        self.jwks = directory / f"{key_id}.jwks.json"
        self.jwks.write_text(json.dumps({"keys": [self.jwk()]}))

    def jwk(self) -> dict[str, str]:
        common = {"kid": self.key_id, "alg": self.algorithm, "use": "sig"}
        if self.algorithm == "RS256":
            modulus = openssl("rsa", "-in", self.key, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
            return {**common, "kty": "RSA", "n": base64url(bytes.fromhex(modulus)), "e": "AQAB"}
        point = openssl("pkey", "-in", self.key, "-pubout", "-outform", "DER")[-64:]
        return {**common, "kty": "EC", "crv": "P-256", "x": base64url(point[:32]), "y": base64url(point[32:])}

    def token(self, subject: str | None, seconds: float = 3600, header: dict[str, Any] | None = None, **claims: Any) -> str:
        """A token that expires in `seconds`. `header` and `claims` override the defaults, and None removes a field."""
        now = time.time()
        parts: list[dict[str, Any]] = [
            {"alg": self.algorithm, "typ": "JWT", "kid": self.key_id, **(header or {})},
            {"sub": subject, "iss": ISSUER, "aud": AUDIENCE, "iat": int(now), "exp": int(now + seconds), **claims},
        ]
        present = [{name: value for name, value in part.items() if value is not None} for part in parts]
        signed = ".".join(base64url(json.dumps(part).encode()) for part in present)
        signature = openssl("dgst", "-sha256", "-sign", self.key, stdin=signed.encode())
        return f"{signed}.{base64url(signature if self.algorithm == 'RS256' else fixed_width(signature))}"


def fixed_width(signature: bytes) -> bytes:
    """A P-256 signature, converted from a DER sequence of two integers to the form of RFC 7518."""
    end_of_r = 4 + signature[3]
    return b"".join(int.from_bytes(number).to_bytes(32) for number in (signature[4:end_of_r], signature[end_of_r + 2 :]))
