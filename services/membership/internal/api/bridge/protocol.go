package bridge

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/natswire"
)

// bufferSize is the size of each buffer, and so the longest line. nats-server accepts lines of 4 KiB.
const bufferSize = 8 << 10

// maxNameLength limits the name that a client gives its connection, in bytes.
const maxNameLength = 256

// rejection is the error for a connection that the bridge closes on purpose. Its text is the reason.
type rejection string

func (r rejection) Error() string { return string(r) }

// readLine returns the next line, including its line terminator. The slice is valid until the next read.
func readLine(in *bufio.Reader) ([]byte, error) {
	line, err := in.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return nil, rejection(refusedSize)
	}
	return line, err
}

// payloadSize returns the number of bytes that follow a message's control line.
func payloadSize(line []byte) (int, error) {
	size, ok := natswire.PayloadSize(line)
	if !ok {
		return 0, rejection(refusedProtocol)
	}
	return size, nil
}

// checkClientLine validates a NATS protocol line from a logged-in client, and returns the size of the payload that
// follows. Only known operations are allowed, because the server would accept a second CONNECT, with which a user could
// log in as a service. The line's only CR must be in its final CRLF, so that the server cannot split it differently.
func checkClientLine(line []byte) (payload int, err error) {
	if firstCR := bytes.IndexByte(line, '\r'); firstCR < 0 || firstCR != len(line)-len("\r\n") {
		return 0, rejection(refusedProtocol)
	}
	switch {
	case natswire.HasVerb(line, "PUB"), natswire.HasVerb(line, "HPUB"):
		return payloadSize(line)
	case natswire.HasVerb(line, "SUB"), natswire.HasVerb(line, "UNSUB"), natswire.HasVerb(line, "PING"), natswire.HasVerb(line, "PONG"):
		return 0, nil
	}
	return 0, rejection(refusedProtocol)
}

// connectOptions holds the fields of a client's CONNECT that the bridge forwards to nats-server. It has no user and no
// password, and its token is a login token or the name of an application account: see parseConnect.
type connectOptions struct {
	NKey         string `json:"nkey,omitempty"`
	Signature    string `json:"sig,omitempty"`
	Token        string `json:"auth_token,omitempty"`
	Name         string `json:"name"`
	Lang         string `json:"lang"`
	Version      string `json:"version"`
	Protocol     int    `json:"protocol"`
	Verbose      bool   `json:"verbose"`
	Pedantic     bool   `json:"pedantic"`
	Echo         bool   `json:"echo"`
	Headers      bool   `json:"headers"`
	NoResponders bool   `json:"no_responders"`
	TLSRequired  bool   `json:"tls_required"`
}

// parseConnect parses a client's CONNECT line, and returns the options to forward to nats-server and the client's
// credential. It forwards only the login fields that the auth service can verify, so no password or token from
// nats-server's own configuration works here.
func parseConnect(line []byte, clientAddr netip.Addr) (connectOptions, access.Credential, error) {
	sent := struct {
		connectOptions
		User     string `json:"user"`
		Password string `json:"pass"`
	}{Verbose: true, Pedantic: true, Echo: true} // the defaults of the server
	if !natswire.HasVerb(line, "CONNECT") || json.Unmarshal(line[len("CONNECT"):], &sent) != nil {
		return connectOptions{}, access.Credential{}, rejection(refusedProtocol)
	}

	// Rewrite the login fields according to the kind of credential.
	options := sent.connectOptions
	claimed, credentialProblem := access.ReadCredential(access.ConnectFields{
		NKey: options.NKey, Signature: options.Signature, User: sent.User, Password: sent.Password, Token: options.Token,
	})
	key, err := bus.ParseUserKey(claimed.NKey)
	hasSignedKey := err == nil && key.NKey() == claimed.NKey && options.Signature != ""
	switch {
	case claimed.WorkloadToken != "": // a platform token, as from Kubernetes
		options.Token = claimed.WorkloadToken
	case credentialProblem != "" || (claimed.Token == "" && !hasSignedKey):
		return connectOptions{}, access.Credential{}, rejection(refusedLogin)
	case claimed.Token != "": // a login token
		options.Signature = ""
		options.Token = claimed.Token
	case claimed.Account != "": // an nkey, with the application account to join
		options.NKey = claimed.NKey
		options.Token = claimed.Account.NATSAccount()
	default: // only an nkey
		options.NKey = claimed.NKey
		options.Token = ""
	}

	// Prefix the connection's name with the client's address, because the server sees only the address of the bridge.
	name := strings.ToValidUTF8(options.Name[:min(len(options.Name), maxNameLength)], "")
	options.Name = strings.TrimSpace(fmt.Sprintf("[wss %s] %s", clientAddr, name))
	options.TLSRequired = true
	return options, claimed, nil
}

// serverInfo holds the fields of an INFO line.
type serverInfo map[string]any

// parseInfo parses the server's INFO line, and drops what a client behind the bridge must not act on: the demand to
// start TLS, which the WebSocket already has, and the addresses of NATS ports.
func parseInfo(line []byte) (serverInfo, error) {
	var info serverInfo
	if !natswire.HasVerb(line, "INFO") {
		return nil, errors.New("the server has sent no INFO")
	}

	decoder := json.NewDecoder(bytes.NewReader(line[len("INFO"):]))
	decoder.UseNumber()
	if err := decoder.Decode(&info); err != nil || info == nil {
		return nil, errors.New("the server's INFO cannot be read")
	}

	for _, name := range []string{"tls_required", "connect_urls", "ws_connect_urls", "host", "port", "ip", "client_ip"} {
		delete(info, name)
	}
	info["tls_available"] = true // clients that insist on TLS look for this
	return info, nil
}

// writeJSONLine writes a NATS protocol operation whose argument is JSON. A write error surfaces at the next flush.
func writeJSONLine(out *bufio.Writer, verb string, argument any) {
	data, _ := json.Marshal(argument) // it was decoded from JSON
	_, _ = fmt.Fprintf(out, "%s %s\r\n", verb, data)
}
