package streamaudit

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/natsd/sys"
)

// This file receives the copies of the requests on a separate connection, so that a flood of them delays nothing else.
//
// It can't use nats.go, which exposes only parsed headers. The server appends its header to whatever bytes the client
// sent. A parser that stops at a blank line, or treats a bare line feed as a line ending, would see the client's header
// instead of the server's.

// The subjects under which CTRL imports the requests. The stream's name follows the first two.
const (
	deletePrefix = "unibus.ask.stream-delete."
	purgePrefix  = "unibus.ask.stream-purge."
	// callPrefix is followed by the rest of any other call's subject. It is in the service's inbox, because no other
	// permission of the service covers so many tokens, and the servers' configuration can be older than the service.
	callPrefix = "_INBOX_membership.calls.$JS.API."
)

const (
	loginTimeout = 5 * time.Second
	// maxLineSize is far above the server's max_control_line, which bounds a subject, a reply subject and a client's name.
	maxLineSize = 64 << 10
	// maxBodySize is the longest body that is read. A longer configuration counts as changed.
	maxBodySize = maxLineSize
)

// message holds the relevant parts of a request. Its slices are valid until the next message is read.
type message struct {
	subject    []byte
	headerTail []byte // the last maxLineSize bytes of the header
	body       []byte // the first maxBodySize bytes
}

// watchRequests connects to the local server and calls handle for each request, until the
// connection fails or ctx is canceled.
func watchRequests(ctx context.Context, options sys.ConnectOptions, handle func(message)) error {
	server, err := url.Parse(options.URL)
	if err != nil {
		return err
	}

	tcpConn, err := (&net.Dialer{Timeout: loginTimeout}).DialContext(ctx, "tcp", server.Host)
	if err != nil {
		return err
	}
	defer func() { _ = tcpConn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = tcpConn.Close() })()

	_ = tcpConn.SetDeadline(time.Now().Add(loginTimeout)) // if the connection is closed, the next read fails
	conn, err := logIn(ctx, tcpConn, server.Hostname(), options)
	if err != nil {
		return err
	}
	_ = tcpConn.SetDeadline(time.Time{})

	return readMessages(conn, handle)
}

// logIn performs the NATS handshake on tcpConn: it reads INFO, starts TLS, and authenticates with the nkey in
// options.SeedFile. It then subscribes to the requests.
func logIn(ctx context.Context, tcpConn net.Conn, host string, options sys.ConnectOptions) (*tls.Conn, error) {
	line, err := bufio.NewReaderSize(tcpConn, maxLineSize).ReadSlice('\n') // the server sends nothing more before the TLS handshake
	if err != nil {
		return nil, err
	}
	var info natsinfo.Info
	if json.Unmarshal(bytes.TrimPrefix(line, []byte("INFO ")), &info) != nil || !bus.IsServerNonce([]byte(info.Nonce)) {
		return nil, errors.New("the server's INFO has no nonce")
	}

	tlsConfig, err := sys.TLSConfig(options.CAFile)
	if err != nil {
		return nil, err
	}
	tlsConfig.ServerName = host
	conn := tls.Client(tcpConn, tlsConfig)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}

	key, err := userfile.ReadSeed(options.SeedFile)
	if err != nil {
		return nil, err
	}
	defer key.Wipe()
	public, keyErr := key.PublicKey()
	signature, signErr := key.Sign([]byte(info.Nonce))
	connect, jsonErr := json.Marshal(map[string]any{
		"nkey": public, "sig": base64.RawURLEncoding.EncodeToString(signature), "name": options.Name, "lang": "go",
		"verbose": false, "headers": true, "tls_required": true,
	})
	if err := errors.Join(keyErr, signErr, jsonErr); err != nil {
		return nil, err
	}

	_, err = fmt.Fprintf(conn, "CONNECT %s\r\nSUB %s* 1\r\nSUB %s* 2\r\nSUB %s> 3\r\n", connect, deletePrefix, purgePrefix, callPrefix)
	return conn, err
}

// readMessages reads the NATS protocol from conn, answers pings, and calls handle for each message. It returns when the
// connection fails or the server reports an error.
func readMessages(conn io.ReadWriter, handle func(message)) error {
	in := bufio.NewReaderSize(conn, maxLineSize)
	var m message
	for {
		line, err := in.ReadSlice('\n')
		if err != nil {
			return err
		}

		verb, arguments, _ := bytes.Cut(bytes.TrimSuffix(line, []byte("\r\n")), []byte(" "))
		switch string(verb) {
		case "PING":
			_, err = io.WriteString(conn, "PONG\r\n")
		case "-ERR":
			err = fmt.Errorf("the server says %.200s", arguments)
		case "MSG", "HMSG":
			if err = m.read(in, arguments, len(verb) == len("HMSG") /* hasHeader */); err == nil {
				handle(m)
			}
		}
		if err != nil {
			return err
		}
	}
}

// read fills m from the message that follows a MSG or HMSG line with these arguments: SUBJECT SID [REPLY] [HEADER_SIZE]
// TOTAL_SIZE. It reuses m's buffers.
func (m *message) read(in *bufio.Reader, arguments []byte, hasHeader bool) error {
	fields := bytes.Split(arguments, []byte(" "))
	if len(fields) < 3 {
		return errors.New("a message lacks its size")
	}
	m.subject = append(m.subject[:0], fields[0]...)

	total, err := strconv.Atoi(string(fields[len(fields)-1]))
	headerSize := 0
	if hasHeader && err == nil {
		headerSize, err = strconv.Atoi(string(fields[len(fields)-2]))
	}
	if err != nil || headerSize < 0 || headerSize > total {
		return errors.New("a message has an invalid size")
	}

	// Keep only the end of the header, where the server adds the caller's identity, and the start of the body.
	tailSize := min(headerSize, maxLineSize)
	bodySize := min(total-headerSize, maxBodySize)
	if _, err := in.Discard(headerSize - tailSize); err != nil {
		return err
	}
	if m.headerTail, err = readInto(m.headerTail, in, tailSize); err != nil {
		return err
	}
	if m.body, err = readInto(m.body, in, bodySize); err != nil {
		return err
	}

	_, err = in.Discard(total - headerSize - bodySize + len("\r\n"))
	return err
}

// readInto reads exactly size bytes from in into buffer, reusing its storage.
func readInto(buffer []byte, in *bufio.Reader, size int) ([]byte, error) {
	data, err := in.Peek(size)
	if err != nil {
		return nil, err
	}
	buffer = append(buffer[:0], data...)
	_, err = in.Discard(size)
	return buffer, err
}
