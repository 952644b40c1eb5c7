package monitoring

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const twelveDays = 12*24*time.Hour + time.Hour

// A token in use is announced by status, doctor and the alert until it is replaced, and changes no exit code. What was given for a
// short time is only listed.
func TestExpiriesAreAnnounced(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	m.WriteAdminSeed(m.Admin)
	p := m.prometheus(t, shortForDuration)
	old := m.AddOldMachine("billing", "shop", twelveDays)
	m.AddOldMachine("retired", "shop", twelveDays)
	m.connectWithToken(t, 1, m.waitForWords(t, "token create task --account shop --expires 2d"))
	m.waitForWords(t, "room create alerts --durable")
	m.waitForWords(t, "hook create alerts ci --expires 365d")
	m.waitForWords(t, "doctor", "of task for account shop expires in 47 hours")
	m.waitForWords(t, "status --verbose", "of task for account shop", "Hook ci of room alerts expires in 364 days", "The api certificate of")
	if found := m.attentionOn(t, 1, m.Admin); found.Total != 0 || found.ExpiryTotal != 2+9 {
		t.Errorf("want no warning, and a token, a hook and nine certificates: %+v", found)
	}

	m.connectWithToken(t, 2, old)
	connectedAt := time.Now()
	id, _ := bus.LoginTokenID(old)
	replace := "token rotate " + id + " --expires never"
	for _, command := range []string{"status", "doctor"} {
		m.waitForWords(t, command, "1 thing needs attention", "of billing for account shop expires in 12 days", replace)
	}
	m.waitForWords(t, "doctor --json", `"soon": true`)
	m.waitForWords(t, "cluster check")
	p.waitForAlerts(t, `{alertname="UnibusLoginTokenExpiring"}`)
	if found := m.attentionOn(t, 3, m.addUser("bob")); found.Total+len(found.Expiries) != 0 {
		t.Errorf("a member sees the expiries of others: %+v", found)
	}
	cluster.WaitFor(t, time.Minute, "the open connection to count as use, without a new login", func() error {
		cluster.Wait(t.Context(), time.Second)
		var list struct{ Tokens []bus.LoginTokenInfo }
		m.API(1, m.Admin).Want(t, http.StatusOK, "GET", "/v1/tokens?user=billing", nil).Decode(t, &list)
		if used := list.Tokens[0].LastUsed; used == nil || used.Sub(connectedAt) < 10*time.Second {
			return fmt.Errorf("last used at %v", used)
		}
		return nil
	})

	m.connectWithToken(t, 2, m.waitForWords(t, replace))
	m.waitForWords(t, "status", "token revoke "+id)
	m.waitForWords(t, "token revoke --yes "+id)
	if found := m.attentionOn(t, 1, m.Admin); hasItem(found, bus.AttentionExpiring) {
		t.Errorf("the warning outlasts the token: %+v", found.Items)
	}
	cluster.WaitFor(t, time.Minute, "the alert to end", func() error { return p.checkResolved("UnibusLoginTokenExpiring") })
}

// waitForWords repeats a command until it exits with 0 and prints the words. It returns its stdout.
func (m *monitored) waitForWords(t *testing.T, line string, words ...string) (stdout string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprintf("unibusctl %s to print %q", line, words), func() error {
		r := m.CLI(strings.Fields(line)...)
		stdout = strings.TrimSpace(r.Stdout)
		text := strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
		if r.Code != 0 || slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) }) {
			cluster.Wait(t.Context(), time.Second)
			return fmt.Errorf("exit code %d:\n%s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	return stdout
}

func (m *monitored) connectWithToken(t *testing.T, node int, token string) (nc *nats.Conn) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, "a login with the token", func() (err error) {
		nc, err = m.Dial(node, nats.Token(token), nats.NoReconnect())
		return err
	})
	t.Cleanup(nc.Close)
	return nc
}

func (m *monitored) attentionOn(t *testing.T, node int, viewer *team.Person) (found bus.Attention) {
	t.Helper()
	m.API(node, viewer).Want(t, http.StatusOK, "GET", "/v1/attention", nil).Decode(t, &found)
	return found
}

func hasItem(found bus.Attention, kind bus.AttentionKind) bool {
	return slices.ContainsFunc(found.Items, func(i bus.AttentionItem) bool { return i.Kind == kind })
}
