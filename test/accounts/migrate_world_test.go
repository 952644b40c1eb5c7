package accounts

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/test/cluster"
)

// movePlan is what migrate plan prints as JSON.
type movePlan struct {
	Programs []struct {
		Handle  string
		OldName string `json:"old_name"`
		NKey    string
	}
	Findings []moveFinding
}

type moveFinding struct {
	Kind, What    string
	Who, Subjects []string
}

// move is an installation that has been planned, and whose accounts, users and tokens the cluster has.
type move struct {
	localCluster
	files string // the directory of the plan
	plan  movePlan
}

// moveAccess runs the four commands that move all but the streams.
func (l localCluster) moveAccess(planArgs string) move {
	l.t.Helper()
	m := move{localCluster: l, files: l.t.TempDir()}
	var printed struct{ Plan movePlan }
	noError(l.t, json.Unmarshal([]byte(l.run(0, "migrate plan "+planArgs+" --json --out "+m.files)), &printed))
	m.plan = printed.Plan
	l.run(0, "account import "+m.files+"/accounts.env")
	l.run(0, "apply "+m.files+"/access.yaml --yes")
	l.run(0, "migrate tokens "+m.files+"/access.yaml --out "+m.files+"/tokens")
	return m
}

// oldUser is a user of a plain server.
type oldUser struct {
	name, password string
	key            nkeys.KeyPair // nil with a password
	jwt            string        // only in operator mode
}

func newKeyUser(t *testing.T, name string) oldUser {
	t.Helper()
	key, err := nkeys.CreateUser(nkeys.AlgEd25519)
	noError(t, err)
	return oldUser{name: name, key: key}
}

func (u oldUser) publicKey() string {
	if u.key == nil {
		return ""
	}
	public, _ := u.key.PublicKey() // the pair has one
	return public
}

func (u oldUser) login() nats.Option {
	switch {
	case u.jwt != "":
		return nats.UserJWT(func() (string, error) { return u.jwt, nil }, u.key.Sign)
	case u.key != nil:
		return nats.Nkey(u.publicKey(), u.key.Sign)
	}
	return nats.UserInfo(u.name, u.password)
}

func ignoreErrors() nats.Option {
	return nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
}

func connectPatiently(t *testing.T, url string, options ...nats.Option) (nc *nats.Conn) {
	t.Helper()
	cluster.WaitReady(t, patience, "a login", func() (err error) {
		nc, err = nats.Connect(url, append(options, ignoreErrors(), nats.Timeout(patience))...)
		return err
	})
	t.Cleanup(nc.Close)
	return nc
}

// handleOf returns the handle that the plan gives u, or "" if the plan leaves u out.
func (m move) handleOf(u oldUser) string {
	for _, p := range m.plan.Programs {
		if p.OldName == u.name || (u.key != nil && p.NKey == u.publicKey()) {
			return p.Handle
		}
	}
	return ""
}

// connect logs a user in to the first node, with what the plan tells them to set.
func (m move) connect(u oldUser) *nats.Conn {
	m.t.Helper()
	address := cluster.Loopback(m.portBase)
	switch {
	case u.jwt != "":
		address = u.publicKey() + "@" + address
	case u.key == nil:
		token, err := os.ReadFile(filepath.Join(m.files, "tokens", m.handleOf(u)+".token"))
		noError(m.t, err)
		u.password = strings.TrimSpace(string(token))
	}
	return connectPatiently(m.t, "tls://"+address, u.login(), nats.RootCAs(filepath.Join(m.dir, "pki", "client-ca.crt")))
}

func writeOldFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	noError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}
