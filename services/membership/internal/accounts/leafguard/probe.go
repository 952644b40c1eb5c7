package leafguard

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

// ErrForeign means that a leaf listener doesn't handle logins like the one that unibus configures.
var ErrForeign = errors.New("the leaf listener is not that of unibus")

// accountLimitError is what a server says to a leaf node that it has recognised, and whose account has max_leafnodes: 0.
const accountLimitError = "-ERR 'maximum account active connections exceeded'"

// Probe checks that the leaf node listener at address has no users of its own, who would bypass the auth callout. It
// returns ErrForeign if the listener doesn't behave as unibus configures it. It needs neither an auth service nor a
// quorum.
//
// The monitoring endpoints don't show a listener's users, so Probe logs in with the service key in seedFile. A listener
// with its own users knows no other key. One without them recognizes the key, as the client port does, and then rejects
// it because its account allows no leaf nodes.
func Probe(ctx context.Context, address string, roots *x509.CertPool, seedFile string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	nonce, err := readNonce(conn)
	if err != nil {
		return err
	}
	login, err := signLogin(seedFile, nonce)
	if err != nil {
		return err
	}

	host, _, _ := net.SplitHostPort(address)
	secure := tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: host, MinVersion: tls.VersionTLS12})
	if _, err := fmt.Fprintf(secure, "CONNECT %s\r\n", login); err != nil {
		return err
	}

	response, err := bufio.NewReader(secure).ReadString('\n')
	if err == nil && strings.TrimSpace(response) != accountLimitError {
		return ErrForeign
	}
	return err
}

// readNonce reads the server's INFO line and returns its nonce. It returns ErrForeign unless the server requires TLS
// and sends a well-formed nonce.
func readNonce(conn net.Conn) ([]byte, error) {
	line, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		return nil, err
	}

	var info struct {
		Nonce       string `json:"nonce"`
		RequiresTLS bool   `json:"tls_required"`
	}
	err = json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &info)
	if err != nil || !info.RequiresTLS || !bus.IsServerNonce([]byte(info.Nonce)) {
		return nil, ErrForeign
	}
	return []byte(info.Nonce), nil
}

// signLogin returns the JSON for a CONNECT message that authenticates with the nkey in seedFile, by signing nonce.
func signLogin(seedFile string, nonce []byte) ([]byte, error) {
	key, err := userfile.ReadSeed(seedFile)
	if err != nil {
		return nil, err
	}
	defer key.Wipe()

	public, err := key.PublicKey()
	if err != nil {
		return nil, err
	}
	signature, err := key.Sign(nonce)
	if err != nil {
		return nil, err
	}

	return json.Marshal(map[string]string{"name": "unibus-probe", "nkey": public, "sig": base64.RawURLEncoding.EncodeToString(signature)})
}
