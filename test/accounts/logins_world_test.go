package accounts

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/wire"
)

// patience is how long a test waits for what needs no election.
const patience = 30 * time.Second

// loginWorld is a cluster with the accounts shop and billing.
type loginWorld struct {
	*team.World
	t *testing.T
}

func startLoginWorld(t *testing.T, o cluster.Options) loginWorld {
	t.Helper()
	o.Accounts = []string{"shop", "billing"}
	return loginWorld{startWorld(t, o), t}
}

// in returns the world of a subtest.
func (w loginWorld) in(t *testing.T) loginWorld { return loginWorld{w.In(t), t} }

func (w loginWorld) admin(args ...string) string {
	w.t.Helper()
	return mustRun(w.t, w.World, args...)
}

// as runs unibusctl as p.
func (w loginWorld) as(p *team.Person, args ...string) cluster.Result {
	identity := map[string]string{"UNIBUS_IDENTITY": p.SeedFile(w.t)}
	return team.RetryCommand(func() cluster.Result { return w.CLIEnvironment(identity, nil, args...) })
}

// wantRefusal fails the test unless the command of p fails with these words.
func (w loginWorld) wantRefusal(p *team.Person, words string, args ...string) {
	w.t.Helper()
	if r := w.as(p, args...); r.Code == 0 || !strings.Contains(r.Stderr, words) {
		w.t.Errorf("unibusctl %q as %s: %+v, want %q", args, p.Name, r, words)
	}
}

// granted adds a user with a grant for shop.
func (w loginWorld) granted(name string, flags ...string) *team.Person {
	w.t.Helper()
	p := w.AddUser(name)
	w.admin(append([]string{"account", "grant", "shop", name}, flags...)...)
	return p
}

// token lets p create a login token.
func (w loginWorld) token(p *team.Person, flags ...string) (secret, id string) {
	w.t.Helper()
	r := w.as(p, append([]string{"token", "create"}, flags...)...)
	secret = strings.TrimSuffix(r.Stdout, "\n")
	id, ok := bus.LoginTokenID(secret)
	if r.Code != 0 || !ok {
		w.t.Fatalf("token create: %+v", r)
	}
	return secret, id
}

func (w loginWorld) tokens(user string) []bus.LoginTokenInfo {
	w.t.Helper()
	var out struct{ Tokens []bus.LoginTokenInfo }
	noError(w.t, json.Unmarshal([]byte(w.admin("token", "list", "--user", user, "--json")), &out))
	return out.Tokens
}

// credential returns the fields of a CONNECT for a server's nonce.
type credential func(nonce string) map[string]any

// keyOf is p's nkey, with more fields.
func keyOf(p *team.Person, more map[string]any) credential {
	return func(nonce string) map[string]any {
		fields := wire.AuthFields(p.Pair, nonce)
		maps.Copy(fields, more)
		return fields
	}
}

func keyInShop(p *team.Person) credential { return keyOf(p, map[string]any{"auth_token": "APP_shop"}) }

func only(fields map[string]any) credential { return func(string) map[string]any { return fields } }

func tokenOf(secret string) credential { return only(map[string]any{"auth_token": secret}) }

// tryLogin logs in to node i, and returns nil if the auth service refuses that. It repeats a login without a response.
func (w loginWorld) tryLogin(i int, with credential) (c *wire.Conn) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, fmt.Sprintf("n%d to decide about a login", i), func() (err error) {
		if c, err = w.DialRaw(i, 5*time.Second); err != nil {
			return err
		}
		began := time.Now()
		if err = c.Connect(with(c.Info.Nonce)); err == nil {
			w.t.Cleanup(c.Close)
			return nil
		}
		c.Close()
		if c = nil; errors.Is(err, wire.ErrDenied) && time.Since(began) < team.MaxDenialLatency {
			return nil
		}
		return err
	})
	return c
}

func (w loginWorld) login(i int, with credential) *wire.Conn {
	w.t.Helper()
	c := w.tryLogin(i, with)
	if c == nil {
		w.t.Fatalf("n%d refuses the login", i)
	}
	return c
}

func (w loginWorld) loginEverywhere(with credential) (conns []*wire.Conn) {
	w.t.Helper()
	for _, i := range w.Nodes() {
		conns = append(conns, w.login(i, with))
	}
	return conns
}

// wantRefused fails the test unless every node refuses the credential.
func (w loginWorld) wantRefused(what string, with credential) {
	w.t.Helper()
	for _, i := range w.Nodes() {
		if c := w.tryLogin(i, with); c != nil {
			w.t.Errorf("n%d admits %s, to %s", i, what, w.accountOf(i, c))
		}
	}
}

// wantAccount fails the test unless the credential leads to this NATS account.
func (w loginWorld) wantAccount(want, what string, with credential) {
	w.t.Helper()
	c := w.login(2, with)
	defer c.Close()
	if got := w.accountOf(2, c); got != want {
		w.t.Errorf("%s leads to account %s, want %s", what, got, want)
	}
}

// accountOf asks the server of node i in which account it has a connection.
func (w loginWorld) accountOf(i int, c *wire.Conn) string {
	w.t.Helper()
	var list struct {
		Connections []struct{ Account string }
	}
	cluster.WaitFor(w.t, patience, "the server's list of connections", func() error {
		body, err := w.Monitor(w.t.Context(), i, fmt.Sprintf("/connz?auth=true&cid=%d", c.Info.ClientID))
		if err != nil {
			return err
		}
		return json.Unmarshal(body, &list)
	})
	if len(list.Connections) != 1 {
		w.t.Fatalf("n%d lists %+v", i, list)
	}
	return list.Connections[0].Account
}

func decode(t testing.TB, text string, into any) {
	t.Helper()
	noError(t, json.Unmarshal([]byte(text), into))
}
