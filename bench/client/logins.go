// Connects, logs in with SCRAM-SHA-256 and disconnects, at a fixed rate. franz-go derives the key from the password for each login, which
// at 500 a second would take most of the client's core; this derives it once.
package main

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"io"
	"log"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A server that falls behind gets fewer logins, and not ever more connections.
const pendingLoginsMax = 64

var (
	deriveOnce sync.Once
	clientKey  []byte
)

func logInRepeatedly(config *tls.Config, m *meter) {
	pending := make(chan struct{}, pendingLoginsMax)
	paced(0, 1, func(time.Duration) {
		pending <- struct{}{}
		go func() {
			logIn(config)
			m.add(1, 0)
			<-pending
		}()
	})
}

func logIn(config *tls.Config) {
	connection, err := tls.Dial("tcp", *address, config)
	check(err)
	defer connection.Close()
	handshake := call(connection, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "SCRAM-SHA-256"})
	check(kerr.ErrorForCode(handshake.(*kmsg.SASLHandshakeResponse).ErrorCode))

	first := "n=" + *user + ",r=" + rand.Text()
	challenge := authenticate(connection, "n,,"+first)
	// The nonce, the salt and the iteration count.
	attributes := strings.Split(challenge, ",")
	if len(attributes) < 3 {
		log.Fatalf("not a SCRAM challenge: %q", challenge)
	}
	deriveOnce.Do(func() { clientKey = deriveClientKey(attributes[1][2:], attributes[2][2:]) })
	final := "c=biws," + attributes[0]
	storedKey := sha256.Sum256(clientKey)
	proof := sign(storedKey[:], first+","+challenge+","+final)
	subtle.XORBytes(proof, proof, clientKey)
	authenticate(connection, final+",p="+base64.StdEncoding.EncodeToString(proof))
}

func deriveClientKey(encodedSalt, iterations string) []byte {
	salt, err := base64.StdEncoding.DecodeString(encodedSalt)
	check(err)
	count, err := strconv.Atoi(iterations)
	check(err)
	salted, err := pbkdf2.Key(sha256.New, os.Getenv("PASSWORD"), salt, count, sha256.Size)
	check(err)
	return sign(salted, "Client Key")
}

func sign(key []byte, text string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

func authenticate(connection net.Conn, token string) string {
	response := call(connection, &kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte(token)}).(*kmsg.SASLAuthenticateResponse)
	check(kerr.ErrorForCode(response.ErrorCode))
	return string(response.SASLAuthBytes)
}

// Only for versions whose response header is just the correlation id.
func call(connection net.Conn, request kmsg.Request) kmsg.Response {
	_, err := connection.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("log-in")).AppendRequest(nil, request, 1))
	check(err)
	var size uint32
	check(binary.Read(connection, binary.BigEndian, &size))
	frame := make([]byte, size)
	_, err = io.ReadFull(connection, frame)
	check(err)
	response := request.ResponseKind()
	check(response.ReadFrom(frame[4:]))
	return response
}
