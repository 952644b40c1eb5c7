// Package wire is a minimal NATS client for tests. Unlike a client library, it validates nothing, so a test can send any
// CONNECT, subject, reply subject or header.
//
// Most operations finish with a PING and wait for the PONG, so any error from the server has arrived by the time the call
// returns.
package wire

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nkeys"
)

// Info is the part of a server's INFO that tests look at.
type Info struct {
	ServerID    string `json:"server_id"`
	Nonce       string `json:"nonce"`
	ClientID    uint64 `json:"client_id"`
	TLSRequired bool   `json:"tls_required"`
	AuthNeeded  bool   `json:"auth_required"`
}

// Message is one delivered MSG or HMSG.
type Message struct {
	Subject, Sid, Reply string
	Header, Payload     string
}

// Conn is one connection. Only Flush and Close are safe for concurrent use.
type Conn struct {
	Info         Info
	Messages     []Message // delivered so far
	Pings        int       // received so far
	conn         net.Conn
	r            *bufio.Reader
	timeout      time.Duration
	serverErrors []string // -ERR lines not yet taken
	flushMu      sync.Mutex
	closed       chan struct{}
	closeOnce    sync.Once
}

// ErrDenied is the server's refusal of a connection or an operation.
var ErrDenied = errors.New("denied")

// LoadTLSConfig returns a TLS configuration that trusts the CA in a file.
func LoadTLSConfig(caFile string) (*tls.Config, error) {
	pem, err := os.ReadFile(caFile)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s holds no certificate", caFile)
	}
	return &tls.Config{RootCAs: pool, ServerName: "127.0.0.1", MinVersion: tls.VersionTLS12}, nil
}

// Dial connects to url, tls://host:port. It reads the server's INFO and upgrades to
// TLS, but does not log in. timeout limits this, and the wait for each later answer.
func Dial(url string, trust *tls.Config, timeout time.Duration) (*Conn, error) {
	raw, err := net.DialTimeout("tcp", strings.TrimPrefix(url, "tls://"), timeout)
	if err != nil {
		return nil, err
	}
	return NewConn(raw, trust, timeout)
}

// NewConn does the same as Dial on an open connection. On an error it closes the
// connection.
func NewConn(raw net.Conn, trust *tls.Config, timeout time.Duration) (_ *Conn, err error) {
	c := &Conn{conn: raw, r: bufio.NewReader(raw), timeout: timeout, closed: make(chan struct{})}
	_ = raw.SetDeadline(time.Now().Add(timeout))
	line, err := c.r.ReadString('\n')
	if err == nil {
		err = json.Unmarshal([]byte(strings.TrimPrefix(line, "INFO ")), &c.Info)
	}
	if err == nil {
		upgraded := tls.Client(raw, trust)
		err = upgraded.Handshake()
		c.conn = upgraded
		c.r = bufio.NewReader(upgraded)
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	return c, nil
}

// Close closes the connection.
func (c *Conn) Close() {
	c.closeOnce.Do(func() { close(c.closed) })
	_ = c.conn.Close()
}

// KeepAlive flushes the connection every 10 s until Close. A server closes connections
// that do not answer its pings, in our configuration after 40 to 80 s.
func (c *Conn) KeepAlive() {
	go func() {
		for ticker := time.NewTicker(10 * time.Second); ; {
			select {
			case <-c.closed:
				ticker.Stop()
				return
			case <-ticker.C:
				_ = c.Flush() // the next operation returns the error too
			}
		}
	}()
}

// Connect sends CONNECT with the given fields. It returns nil if the server admits the
// client, an error that wraps ErrDenied if the server refuses, and another error if
// there is no answer in time.
func (c *Conn) Connect(fields map[string]any) error {
	all := map[string]any{
		"verbose": false, "pedantic": false, "lang": "wire", "version": "1", "protocol": 1,
		"headers": true, "no_responders": true, "tls_required": true,
	}
	maps.Copy(all, fields)
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return c.ConnectRaw(string(b))
}

// ConnectRaw sends CONNECT with the given text, which may be invalid.
func (c *Conn) ConnectRaw(text string) error {
	if err := c.write("CONNECT " + text + "\r\n"); err != nil {
		return err
	}
	return c.Flush()
}

// AuthFields returns the two fields of CONNECT that prove the possession of a key.
func AuthFields(kp nkeys.KeyPair, nonce string) map[string]any {
	pub, _ := kp.PublicKey()
	sig, _ := kp.Sign([]byte(nonce))
	return map[string]any{"nkey": pub, "sig": base64.RawURLEncoding.EncodeToString(sig)}
}

// Flush sends PING and waits for PONG. If the server has sent -ERR, Flush returns its
// text in an error that wraps ErrDenied. Messages that arrive before the PONG are
// kept.
func (c *Conn) Flush() error {
	c.flushMu.Lock()
	defer c.flushMu.Unlock()
	if err := c.write("PING\r\n"); err != nil {
		return c.takeServerError(err)
	}
	for {
		line, err := c.read()
		if err != nil {
			return c.takeServerError(err)
		}
		if line == "PONG" {
			return c.takeServerError(nil)
		}
	}
}

// takeServerError returns the errors that the server has sent, or else err.
func (c *Conn) takeServerError(err error) error {
	if len(c.serverErrors) > 0 {
		text := strings.Join(c.serverErrors, "; ")
		c.serverErrors = nil
		return fmt.Errorf("%w: %s", ErrDenied, text)
	}
	return err
}

func (c *Conn) write(s string) error {
	_ = c.conn.SetDeadline(time.Now().Add(c.timeout))
	_, err := io.WriteString(c.conn, s)
	return err
}

// read reads one protocol line. It stores messages and errors, and answers pings.
func (c *Conn) read() (string, error) {
	_ = c.conn.SetDeadline(time.Now().Add(c.timeout))
	line, err := c.r.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimRight(line, "\r\n")
	word, rest, _ := strings.Cut(line, " ")
	switch word {
	case "-ERR":
		c.serverErrors = append(c.serverErrors, rest)
	case "PING":
		c.Pings++
		return line, c.write("PONG\r\n")
	case "MSG", "HMSG":
		return line, c.readMessage(word, strings.Fields(rest))
	case "LMSG": // it has no subscription ID
		return line, c.readMessage(word, slices.Insert(strings.Fields(rest), 1, ""))
	}
	return line, nil
}

func (c *Conn) readMessage(word string, f []string) error {
	sizes := 1
	if word == "HMSG" {
		sizes = 2
	}
	if len(f) < 2+sizes {
		return fmt.Errorf("short %s: %v", word, f)
	}
	m := Message{Subject: f[0], Sid: f[1]}
	if len(f) > 2+sizes {
		m.Reply = f[2]
	}
	total, err := strconv.Atoi(f[len(f)-1])
	if err != nil {
		return err
	}
	body := make([]byte, total+2)
	if _, err := io.ReadFull(c.r, body); err != nil {
		return err
	}
	m.Payload = string(body[:total])
	if sizes == 2 {
		n, err := strconv.Atoi(f[len(f)-2])
		if err != nil || n > total {
			return fmt.Errorf("bad HMSG sizes %v", f)
		}
		m.Header = m.Payload[:n]
		m.Payload = m.Payload[n:]
	}
	c.Messages = append(c.Messages, m)
	return nil
}

// Sub subscribes. queue may be empty. If the server refuses, the error wraps
// ErrDenied.
func (c *Conn) Sub(subject, queue, sid string) error {
	if queue != "" {
		subject += " " + queue
	}
	if err := c.write("SUB " + subject + " " + sid + "\r\n"); err != nil {
		return err
	}
	return c.Flush()
}

// Unsub ends a subscription.
func (c *Conn) Unsub(sid string) error { return c.write("UNSUB " + sid + "\r\n") }

// Pub publishes. reply may be empty. If the server refuses, the error wraps ErrDenied.
func (c *Conn) Pub(subject, reply, payload string) error {
	if reply != "" {
		subject += " " + reply
	}
	if err := c.write(fmt.Sprintf("PUB %s %d\r\n%s\r\n", subject, len(payload), payload)); err != nil {
		return err
	}
	return c.Flush()
}

// HPub publishes with headers, given as "Name: value" lines.
func (c *Conn) HPub(subject, reply string, headers []string, payload string) error {
	if reply != "" {
		subject += " " + reply
	}
	h := "NATS/1.0\r\n" + strings.Join(headers, "\r\n") + "\r\n\r\n"
	if err := c.write(fmt.Sprintf("HPUB %s %d %d\r\n%s%s\r\n", subject, len(h), len(h)+len(payload), h, payload)); err != nil {
		return err
	}
	return c.Flush()
}

// Await returns the first message for which want returns true. It looks through
// Messages, and then waits for further ones.
func (c *Conn) Await(want func(Message) bool) (Message, error) {
	for seen := 0; ; {
		for ; seen < len(c.Messages); seen++ {
			if want(c.Messages[seen]) {
				return c.Messages[seen], nil
			}
		}
		if _, err := c.read(); err != nil {
			return Message{}, err
		}
	}
}
