//! The subject of a certificate as an RFC 2253 string, exactly as Java's `X500Principal.getName()` prints it.
//!
//! Kafka's ACLs and mapping rules are written against that string. Java goes beyond the RFC: it escapes every `=` and `#`, and all
//! leading and trailing spaces and carriage returns.

use x509_parser::asn1_rs::{Any, Class, Tag, ToDer};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// `None` if the certificate cannot be parsed.
pub(super) fn rfc2253(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    format_name(certificate.subject())
}

fn format_name(name: &X509Name<'_>) -> Option<String> {
    let mut components = Vec::new();
    for component in name.iter_rdn() {
        let attributes: Option<Vec<String>> = component.iter().map(format_attribute).collect();
        components.push(attributes?.join("+"));
    }
    components.reverse();
    Some(components.join(","))
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let keyword = keyword(&oid);
    if let (Some(keyword), Some(text)) = (keyword, text(value)) {
        return Some(format!("{keyword}={}", escape(&text)));
    }
    let der = value.to_der_vec().ok()?;
    let hex: Vec<String> = der.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{}=#{}", keyword.unwrap_or(&oid), hex.concat()))
}

/// The table of RFC 2253, section 2.3. Other attributes, the email address among them, are printed as an OID and hexadecimal DER.
fn keyword(oid: &str) -> Option<&'static str> {
    Some(match oid {
        "2.5.4.3" => "CN",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        _ => return None,
    })
}

fn text(value: &Any<'_>) -> Option<String> {
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    match value.tag() {
        Tag::Utf8String => Some(String::from_utf8_lossy(value.data).into_owned()),
        Tag::PrintableString | Tag::T61String | Tag::Ia5String | Tag::GeneralString => {
            Some(value.data.iter().copied().map(char::from).collect())
        }
        Tag::BmpString => {
            let (pairs, odd) = value.data.as_chunks::<2>();
            let units = pairs.iter().copied().map(u16::from_be_bytes);
            let units: Vec<u16> = units.chain(odd.iter().map(|_| 0xfffd)).collect();
            Some(String::from_utf16_lossy(&units))
        }
        _ => None,
    }
}

fn escape(text: &str) -> String {
    const BLANKS: [char; 2] = [' ', '\r'];
    let inner =
        text.len() - text.trim_start_matches(BLANKS).len()..text.trim_end_matches(BLANKS).len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        if character == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&at) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use x509_parser::asn1_rs::FromDer;

    const CN: &[u8] = &[0x55, 4, 3];
    const O: &[u8] = &[0x55, 4, 10];
    const EMAIL: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
    const DC: &[u8] = &[9, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25];
    const UTF8: u8 = 12;

    fn der(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, content.len() as u8], content].concat()
    }

    fn attribute(oid: &[u8], tag: u8, value: &[u8]) -> Vec<u8> {
        der(0x30, &[der(6, oid), der(tag, value)].concat())
    }

    /// Each component is one or more attributes.
    fn name(components: &[Vec<u8>]) -> String {
        let sets: Vec<u8> = components.iter().flat_map(|it| der(0x31, it)).collect();
        let encoded = der(0x30, &sets);
        format_name(&X509Name::from_der(&encoded).unwrap().1).unwrap()
    }

    #[test]
    fn components_are_reversed_and_unknown_attributes_are_hexadecimal() {
        let components = [
            attribute(DC, 22, b"org"),
            [attribute(CN, UTF8, b"a"), attribute(O, 19, b"b")].concat(),
            attribute(EMAIL, 22, b"a@b"),
        ];
        let expected = "1.2.840.113549.1.9.1=#1603614062,CN=a+O=b,DC=org";
        assert_eq!(name(&components), expected);
        assert_eq!(name(&[]), "");
    }

    #[test]
    fn values_are_decoded_and_escaped_as_java_does() {
        let cases: [(u8, &[u8], &str); 7] = [
            (UTF8, br#"a,O=b+<c>#;"\/"#, r#"CN=a\,O\=b\+\<c\>\#\;\"\\/"#),
            (UTF8, b"  a b\0 \r", "CN=\\ \\ a b\\00\\ \\\r"),
            (UTF8, b"  ", r"CN=\ \ "),
            (UTF8, "jörg".as_bytes(), "CN=jörg"),
            (20, b"j\xf6rg", "CN=jörg"),
            (30, b"\0j\0\xf6", "CN=jö"),
            (18, b"12", "CN=#12023132"),
        ];
        for (tag, value, expected) in cases {
            assert_eq!(name(&[attribute(CN, tag, value)]), expected);
        }
    }
}
