// Package handover moves the leadership of JetStream's metadata to another node when the membership service asks for
// that. See package metaleader.
//
// It logs in to the system account with a key that exists only in this process's memory. Only this process
// admits that key, so there is no secret to distribute or replace.
package handover

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/internal/health/metaleader"
)

const (
	// StepDownSubject is the only subject on which a handover publishes.
	StepDownSubject = "$JS.API.META.LEADER.STEPDOWN"
	// InboxPrefix begins the subjects on which it receives the response.
	InboxPrefix = "_INBOX_handover"

	timeout = 2 * time.Second
	// idleTimeout is how long the connection to the system account stays open after the last request.
	idleTimeout = time.Minute
)

// Config configures a Mover.
type Config struct {
	Node    string
	Control *nats.Conn // connection to account CTRL
	URL     string     // of the local nats-server
	Roots   func() (*x509.CertPool, error)
	Log     *slog.Logger
}

// Mover carries out handovers, one at a time.
type Mover struct {
	cfg       Config
	key       nkeys.KeyPair
	publicKey string

	conn       *nats.Conn  // to the system account; nil before the first request
	idleTimer  *time.Timer // closes conn
	finishedAt time.Time   // of the last request
}

// Listen returns a Mover that handles the requests for this node until the connection is closed.
func Listen(cfg Config) (*Mover, error) {
	key, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		return nil, err
	}
	publicKey, err := key.PublicKey()
	if err != nil {
		return nil, err
	}

	m := &Mover{cfg: cfg, key: key, publicKey: publicKey}
	_, err = cfg.Control.Subscribe(metaleader.Subject(cfg.Node), m.handleRequest)
	return m, err
}

// PublicKey returns the nkey that the auth service must admit to the system account.
func (m *Mover) PublicKey() string { return m.publicKey }

func (m *Mover) handleRequest(request *nats.Msg) {
	// A request that waited for a slow one is out of date. The membership service asks again if it needs to.
	const queuedWithin = 50 * time.Millisecond
	if time.Since(m.finishedAt) < queuedWithin {
		return
	}
	defer func() { m.finishedAt = time.Now() }()

	if err := m.connect(); err != nil {
		m.cfg.Log.Error("cannot log in to the system account to move the metadata leader", "err", err)
		return
	}

	successor := string(request.Data)
	if successor == "" {
		return
	}
	if err := m.moveTo(successor); err != nil {
		m.cfg.Log.Error("cannot move the metadata leader", "to", successor, "err", err)
		return
	}
	m.cfg.Log.Warn("moved the metadata leader, because a node has forgotten consumers or streams", "to", successor)
}

// connect logs in to the system account unless the Mover is connected, and postpones the end of the connection.
func (m *Mover) connect() error {
	if m.conn != nil && m.conn.IsConnected() && m.idleTimer.Reset(idleTimeout) {
		return nil
	}

	nc, err := nats.Connect(m.cfg.URL, nats.Nkey(m.publicKey, m.key.Sign), nats.Name("unibus-authcallout "+m.cfg.Node+" handover"),
		nats.ClientTLSConfig(nil, m.cfg.Roots), nats.CustomInboxPrefix(InboxPrefix), nats.NoReconnect(), nats.Timeout(timeout))
	if err != nil {
		return err
	}
	m.conn = nc
	m.idleTimer = time.AfterFunc(idleTimeout, nc.Close)
	return nil
}

// moveTo asks the metadata leader, whichever server that is, to hand over to the server named successor.
func (m *Mover) moveTo(successor string) error {
	request, err := json.Marshal(map[string]any{"placement": map[string]string{"preferred": successor}})
	if err != nil {
		return err
	}
	reply, err := m.conn.Request(StepDownSubject, request, timeout)
	if err != nil {
		return err
	}

	var response struct{ Error *struct{ Description string } }
	if err := json.Unmarshal(reply.Data, &response); err != nil || response.Error == nil {
		return err
	}
	return errors.New(response.Error.Description)
}
