package accounts

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An account's reports cover all three servers, before and after reloads. They contain no other account's clients, and no token.
func TestAccountReportsCoverAllServers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	token, _ := w.machine("reporter")
	w.admin("token", "create", "cashier", "--account", "billing", "--out", w.Dir+"/cashier.token")
	foreignToken, err := os.ReadFile(w.Dir + "/cashier.token")
	noError(t, err)
	var own []*nats.Conn
	for _, i := range w.Nodes() {
		nc, err := w.Dial(i, nats.Token(token), nats.Name("own-"+w.Node(i)))
		noError(t, err)
		own = append(own, nc)
		_, err = w.Dial(i, nats.Token(strings.TrimSpace(string(foreignToken))), nats.Name("foreign"))
		noError(t, err)
	}
	cli := team.NewNATSCLI(w.World)
	for reloads := range 3 {
		if reloads > 0 {
			w.SetAccounts("shop", fmt.Sprintf("billing streams=%d", reloads))
		}
		for _, nc := range own {
			for _, kind := range []string{"CONNZ", "STATZ"} {
				got := askAllServers(t, nc, "$SYS.REQ.ACCOUNT.PING."+kind, `{"auth":true,"acc":"APP_billing","accounts":["APP_billing"]}`)
				if strings.Contains(got, "foreign") || strings.Contains(got, "APP_billing") || strings.Contains(got, token) {
					t.Errorf("after %d reloads, %s reveals too much: %s", reloads, kind, got)
				}
			}
		}
		cluster.WaitFor(t, patience, "a complete report", func() error { // nats waits only briefly for further answers
			r := cli.Run("--server", w.NATSURL(1), "--tlsca", w.CA(), "--token", token, "account", "report", "connections")
			if strings.Count(r.Stdout, "own-n") != 3 {
				return fmt.Errorf("after %d reloads: %+v", reloads, r)
			}
			return nil
		})
	}
	w.waitForOutput(0, "config check --dir "+w.Etc(1))
}

// askAllServers returns the three answers to a request, joined together.
func askAllServers(t *testing.T, nc *nats.Conn, subject, body string) (answers string) {
	t.Helper()
	inbox, err := nc.SubscribeSync(nc.NewInbox())
	noError(t, err)
	noError(t, nc.PublishRequest(subject, inbox.Subject, []byte(body)))
	for count := range 3 {
		m, err := inbox.NextMsg(patience)
		if err != nil || !strings.Contains(string(m.Data), "APP_shop") {
			t.Fatalf("only %d servers answered %s: %v", count, subject, err)
		}
		answers += string(m.Data)
	}
	return answers
}
