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
)

// ErrForeign is the error for a leaf listener that does not treat logins as the one that unibus renders.
var ErrForeign = errors.New("the leaf listener is not that of unibus")

// accountLimitError is what a server says to a leaf node that it has recognised, and whose account has max_leafnodes: 0.
const accountLimitError = "-ERR 'maximum account active connections exceeded'"

// Probe logs in at a leaf listener with the key of a service, and returns nil if the server knows that key and refuses it for its
// account. No page of the monitor shows a listener's own users, who would bypass the auth callout. But a listener that has any knows
// no other key, and one that has none treats logins as the client port does. The probe needs neither an auth service nor a quorum.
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

func signLogin(seedFile string, nonce []byte) ([]byte, error) {
	key, err := bus.ReadSeed(seedFile)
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
