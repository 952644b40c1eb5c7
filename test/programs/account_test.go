// Package programs runs programs that were written for plain NATS in an application account. Each gets only an address, the CA
// and a credential.
package programs

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

const (
	accountName bus.AppAccount = "shop"
	waitTimeout                = time.Minute
)

// account is a cluster with one application account, and the credentials of a machine that may use it.
type account struct {
	*team.World
	t        *testing.T
	machine  *team.Person // the account is its default
	token    string
	seedFile string
}

// startAccount starts the cluster. Limits have the form of the inventory, such as streams=100.
func startAccount(t *testing.T, limits ...string) *account {
	t.Helper()
	return startAccountWith(t, cluster.Options{}, limits...)
}

func startAccountWith(t *testing.T, o cluster.Options, limits ...string) *account {
	t.Helper()
	o.Accounts = append(o.Accounts, strings.Join(append([]string{string(accountName)}, limits...), " "))
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	a := &account{World: w, t: t, machine: team.NewPerson(t, "app")}
	a.seedFile = a.machine.SeedFile(t)
	a.administer("user", "add", "--machine", "--handle", "app", "--sign-pub", a.machine.Key().NKey())
	a.administer("account", "grant", string(accountName), "app", "--default")
	a.token = strings.TrimSpace(a.administer("token", "create", "--account", string(accountName), "--user", "app"))
	return a
}

// in returns the same account for a subtest.
func (a *account) in(t *testing.T) *account {
	sub := *a
	sub.World = a.In(t)
	sub.t = t
	return &sub
}

func (a *account) administer(args ...string) (stdout string) {
	a.t.Helper()
	r := team.RetryCommand(func() cluster.Result { return a.CLI(args...) })
	if r.Code != 0 {
		a.t.Fatalf("unibusctl %s: exit %d: %s", strings.Join(args, " "), r.Code, r.Stderr)
	}
	return r.Stdout
}

// tokenLogin returns the variables with which a program logs in to a node with the token.
func (a *account) tokenLogin(node int) []string {
	return []string{"NATS_URL=" + a.NATSURL(node), "NATS_CA=" + a.CA(), "NATS_TOKEN=" + a.token}
}

// nkeyLogin returns the variables with which the nats CLI logs in to a node with the bare nkey.
func (a *account) nkeyLogin(node int) []string {
	return []string{"NATS_URL=" + a.NATSURL(node), "NATS_CA=" + a.CA(), "NATS_NKEY=" + a.seedFile}
}

func (a *account) urlWithToken(node int) string {
	a.t.Helper()
	address, err := url.Parse(a.NATSURL(node))
	a.must(err)
	address.User = url.User(a.token)
	return address.String()
}

// connect returns a connection of the test itself, with which it sees what the programs have done.
func (a *account) connect(node int) *nats.Conn {
	a.t.Helper()
	var nc *nats.Conn
	cluster.WaitFor(a.t, waitTimeout, "a login to the account", func() (err error) {
		nc, err = a.Dial(node, nats.Token(a.token))
		return err
	})
	return nc
}

func (a *account) jetStream() jetstream.JetStream {
	a.t.Helper()
	js, err := jetstream.New(a.connect(3))
	a.must(err)
	return js
}

// waitForSubscription waits until a node knows that somebody on another node subscribes to a subject. A message that is
// published there earlier reaches nobody.
func (a *account) waitForSubscription(node int, subject string) {
	a.t.Helper()
	cluster.WaitFor(a.t, waitTimeout, "a subscription to "+subject, func() error {
		body, err := a.Monitor(a.t.Context(), node, "/routez?subs=true")
		if err != nil {
			return err
		}
		var routez struct {
			Routes []struct {
				Subjects []string `json:"subscriptions_list"`
			}
		}
		if err := json.Unmarshal(body, &routez); err != nil {
			return err
		}
		for _, route := range routez.Routes {
			if slices.Contains(route.Subjects, subject) {
				return nil
			}
		}
		return fmt.Errorf("no route of %s has it", a.Node(node))
	})
}

func (a *account) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}
