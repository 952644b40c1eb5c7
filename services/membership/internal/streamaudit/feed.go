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
	"unibus.internal/bus/sys"
)

// This file receives the copies of the requests, on a connection of its own, so that a flood of them delays nothing else.
//
// It cannot use nats.go, which hands out only parsed headers. The server appends its header to whatever bytes the
// client has sent, and a parser that ends at a blank line, or takes a bare line feed for the end of a line, would see
// the client's header instead of the server's.

// The subjects under which CTRL imports the requests. The stream's name follows.
const (
	deletePrefix = "unibus.ask.stream-delete."
	purgePrefix  = "unibus.ask.stream-purge."
)

const (
	loginTimeout = 5 * time.Second
	// maxLineSize is far above the server's max_control_line, which bounds a subject, a reply subject and a client's name.
	maxLineSize = 64 << 10
	// maxBodySize is the longest body that is read. No options of a purge are that long.
	maxBodySize = 4 << 10
)

// message is the part of a request that is looked at. Its slices are valid until the next one is read.
type message struct {
	subject    []byte
	headerTail []byte // the last maxLineSize bytes of the header
	body       []byte // the first maxBodySize bytes
}

// follow connects to the node's server, and calls handle with each request until the connection fails or ctx ends.
func follow(ctx context.Context, o sys.ConnectOptions, handle func(message)) error {
	server, err := url.Parse(o.URL)
	if err != nil {
		return err
	}
	plain, err := (&net.Dialer{Timeout: loginTimeout}).DialContext(ctx, "tcp", server.Host)
	if err != nil {
		return err
	}
	defer func() { _ = plain.Close() }()
	defer context.AfterFunc(ctx, func() { _ = plain.Close() })()
	_ = plain.SetDeadline(time.Now().Add(loginTimeout)) // on a closed connection the next read fails
	conn, err := logIn(ctx, plain, server.Hostname(), o)
	if err != nil {
		return err
	}
	_ = plain.SetDeadline(time.Time{})
	return readMessages(conn, handle)
}

// logIn starts TLS, proves the key in o.SeedFile, and subscribes.
func logIn(ctx context.Context, plain net.Conn, host string, o sys.ConnectOptions) (*tls.Conn, error) {
	line, err := bufio.NewReaderSize(plain, maxLineSize).ReadSlice('\n') // the server sends no more before the handshake
	if err != nil {
		return nil, err
	}
	var info sys.Info
	if json.Unmarshal(bytes.TrimPrefix(line, []byte("INFO ")), &info) != nil || !bus.IsServerNonce([]byte(info.Nonce)) {
		return nil, errors.New("the server's INFO has no nonce")
	}
	trust, err := sys.TLSConfig(o.CAFile)
	if err != nil {
		return nil, err
	}
	trust.ServerName = host
	conn := tls.Client(plain, trust)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	key, err := bus.ReadSeed(o.SeedFile)
	if err != nil {
		return nil, err
	}
	defer key.Wipe()
	public, keyErr := key.PublicKey()
	signature, signErr := key.Sign([]byte(info.Nonce))
	connect, jsonErr := json.Marshal(map[string]any{
		"nkey": public, "sig": base64.RawURLEncoding.EncodeToString(signature), "name": o.Name, "lang": "go",
		"verbose": false, "headers": true, "tls_required": true,
	})
	if err := errors.Join(keyErr, signErr, jsonErr); err != nil {
		return nil, err
	}
	_, err = fmt.Fprintf(conn, "CONNECT %s\r\nSUB %s* 1\r\nSUB %s* 2\r\n", connect, deletePrefix, purgePrefix)
	return conn, err
}

// readMessages speaks the NATS protocol on a connection that has subscribed, until it fails.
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
			if err = m.read(in, arguments, len(verb) == len("HMSG")); err == nil {
				handle(m)
			}
		}
		if err != nil {
			return err
		}
	}
}

// read reads the message that follows a line with these arguments: SUBJECT SID [REPLY] [HEADER_SIZE] TOTAL_SIZE.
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

func readInto(buffer []byte, in *bufio.Reader, size int) ([]byte, error) {
	data, err := in.Peek(size)
	if err != nil {
		return nil, err
	}
	buffer = append(buffer[:0], data...)
	_, err = in.Discard(size)
	return buffer, err
}
