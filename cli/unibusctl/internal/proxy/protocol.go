package proxy

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/natswire"
)

const (
	// maxLineSize is the size of each read buffer, and so the most that the proxy reads from a client before the login.
	maxLineSize = 8 << 10
	// maxConnectSize is the nodes' max_control_line.
	maxConnectSize = 4 << 10
	// maxLabelSize limits the language and the version that a library reports.
	maxLabelSize = 32
)

// protocolError describes a protocol violation by a peer. It never quotes the peer, whose line may contain a password.
type protocolError string

func (e protocolError) Error() string { return string(e) }

const (
	errHTTP        protocolError = "the client sent an HTTP request instead of NATS, possibly from a web page"
	errNotNATS     protocolError = "the peer sent a line that is not a NATS operation"
	errLongLine    protocolError = "it has sent a line of more than 8 KiB"
	errLargeStream protocolError = "it sent stream settings of more than 4 MiB, which is too large for --replicas"
	errBadConnect  protocolError = "it has sent a CONNECT that cannot be read"
	errBadGreeting protocolError = "it did not send a valid NATS server greeting"
)

// readLine returns the next line, including its line ending. The slice is valid until the next read.
func readLine(in *bufio.Reader) ([]byte, error) {
	line, err := in.ReadSlice('\n')
	if errors.Is(err, bufio.ErrBufferFull) {
		return nil, errLongLine
	}
	return line, err
}

// formatLine returns an operation whose argument is JSON.
func formatLine(verb string, argument any) []byte {
	data, _ := json.Marshal(argument) // can't fail: the argument has only strings, numbers and booleans
	return fmt.Appendf(nil, "%s %s\r\n", verb, data)
}

// isConnect reports whether a line is a CONNECT, which needs no space before its argument.
func isConnect(line []byte) bool {
	const verb = "CONNECT"
	return len(line) > len(verb) && bytes.EqualFold(line[:len(verb)], []byte(verb))
}

const (
	pingLine = "PING\r\n"
	pongLine = "PONG\r\n"
)

// noOpLine is an operation that changes nothing. Like a CONNECT, it gets +OK on a verbose connection.
const noOpLine = "UNSUB unibus-proxy\r\n"

// validateClientLine checks a protocol line from a client. It returns the line to forward to the node, and the size of
// the payload that follows.
func validateClientLine(line []byte) (forward []byte, payloadSize int, err error) {
	if cr := bytes.IndexByte(line, '\r'); cr >= 0 && cr != len(line)-len("\r\n") {
		return nil, 0, errNotNATS // with a stray CR, the node could read a different payload size from this line
	}

	switch {
	case natswire.HasVerb(line, "PUB"), natswire.HasVerb(line, "HPUB"):
		return passMessage(line)
	case natswire.HasVerb(line, "SUB"), natswire.HasVerb(line, "UNSUB"), natswire.HasVerb(line, "PING"), natswire.HasVerb(line, "PONG"):
		return line, 0, nil
	case isConnect(line):
		// The node would treat another CONNECT as a new login, which could lead out of the account. Some clients send
		// one before each message, so replace it instead of rejecting it.
		return []byte(noOpLine), 0, nil
	}
	return nil, 0, errNotNATS
}

func passMessage(line []byte) (forward []byte, payloadSize int, err error) {
	payloadSize, ok := natswire.PayloadSize(line)
	if !ok {
		return nil, 0, errNotNATS
	}
	return line, payloadSize, nil
}

// clientOptions are the fields of a client's CONNECT that are forwarded to the node. None of them affects the login.
type clientOptions struct {
	Name         string `json:"name,omitempty"`
	Lang         string `json:"lang,omitempty"`
	Version      string `json:"version,omitempty"`
	Protocol     int    `json:"protocol"`
	Verbose      bool   `json:"verbose"`
	Pedantic     bool   `json:"pedantic"`
	Echo         bool   `json:"echo"`
	Headers      bool   `json:"headers"`
	NoResponders bool   `json:"no_responders"`
}

// parseFirstLine checks that the first line on a connection is from a NATS client, and returns the client's options.
// Any operation may come first, because a server without authentication doesn't require a CONNECT.
func parseFirstLine(line []byte) (clientOptions, error) {
	options := clientOptions{Verbose: true, Pedantic: true, Echo: true} // nats-server's defaults
	if isHTTPRequest(line) {
		return options, errHTTP
	}
	if _, _, err := validateClientLine(line); err != nil {
		return options, err
	}

	if isConnect(line) && json.Unmarshal(line[len("CONNECT"):], &options) != nil {
		return options, errBadConnect
	}
	return options, nil
}

// isHTTPRequest reports whether line is an HTTP request line. It checks the end of the line, because a web page can
// choose a method such as SUB.
func isHTTPRequest(line []byte) bool {
	words := bytes.Fields(line)
	return len(words) == 3 && bytes.HasPrefix(words[2], []byte("HTTP/")) && !bytes.HasSuffix(words[2], []byte("}"))
}

// loginFields are the fields of a CONNECT that the proxy adds.
type loginFields struct {
	Account   string `json:"user"` // the auth service rejects a credential that isn't for this account
	Token     string `json:"auth_token,omitempty"`
	NKey      string `json:"nkey,omitempty"`
	Signature string `json:"sig,omitempty"`
}

// formatConnect returns the CONNECT line for the node, made of the client's options and the proxy's login.
func formatConnect(options clientOptions, login loginFields) []byte {
	options.Protocol = 1 // makes the node send an INFO with the account after the login
	options.Lang = bus.Truncate(options.Lang, maxLabelSize)
	options.Version = bus.Truncate(options.Version, maxLabelSize)

	// A workload identity token nearly fills the line, so shorten the client's name until the line fits.
	for {
		line := formatLine("CONNECT", struct {
			clientOptions
			loginFields
		}{options, login})
		if len(line) <= maxConnectSize || options.Name == "" {
			return line
		}
		options.Name = bus.Truncate(options.Name, len(options.Name)/2)
	}
}

// serverFacts are the fields of a node's INFO that are passed on to the client. This is an allowlist, because the first
// INFO comes before TLS, and a client library would follow any address in it.
type serverFacts struct {
	ID            string `json:"server_id"`
	Name          string `json:"server_name"`
	Version       string `json:"version"`
	GoVersion     string `json:"go"`
	Protocol      int    `json:"proto"`
	Headers       bool   `json:"headers"`
	MaxPayload    int64  `json:"max_payload"`
	JetStream     bool   `json:"jetstream,omitempty"`
	APILevel      int    `json:"api_lvl,omitempty"`
	ClientID      uint64 `json:"client_id,omitempty"`
	Cluster       string `json:"cluster,omitempty"`
	IsLameDuck    bool   `json:"ldm,omitempty"`
	IsConnectInfo bool   `json:"connect_info,omitempty"`
	Account       string `json:"remote_account,omitempty"` // only with IsConnectInfo
}

// serverInfo is an INFO of a node, or of the proxy.
type serverInfo struct {
	serverFacts
	Host        string   `json:"host"`
	Port        uint16   `json:"port"`
	ClientIP    string   `json:"client_ip,omitempty"`
	ConnectURLs []string `json:"connect_urls,omitempty"`
	Nonce       string   `json:"nonce,omitempty"`
	TLSRequired bool     `json:"tls_required,omitempty"`
	TLSVerify   bool     `json:"tls_verify,omitempty"`
}

// proxyNonce is the nonce in the proxy's INFO, because a library with an nkey rejects a server that sends none. The
// client's signature is ignored.
const proxyNonce = "unibusctl-proxy"

func parseInfo(line []byte) (info serverInfo, err error) {
	if !natswire.HasVerb(line, "INFO") || json.Unmarshal(line[len("INFO"):], &info) != nil {
		return serverInfo{}, errBadGreeting
	}
	return info, nil
}

// readGreeting reads the INFO with which a connection begins.
func readGreeting(in *bufio.Reader) (serverInfo, error) {
	line, err := readLine(in)
	if err != nil {
		return serverInfo{}, err
	}
	return parseInfo(line)
}

// serverError is the text of a node's -ERR.
type serverError string

const errRefused serverError = "Authorization Violation"

func parseServerError(line []byte) serverError {
	return serverError(bytes.Trim(line[len("-ERR"):], " \t\r\n'"))
}

func (e serverError) Error() string { return string(e) }

// isLoginError reports whether the error is about the proxy's login, and not about something that the client has done.
func (e serverError) isLoginError() bool {
	text := string(e)
	return e == errRefused || strings.HasPrefix(text, "User Authentication") || strings.HasPrefix(text, "maximum account active connections")
}
