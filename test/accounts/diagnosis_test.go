package accounts

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// An operator learns from one place why a program fails, and the audit log says who has removed a stream.
func TestWhyProgramsFail(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true})
	for _, s := range []struct {
		name string
		test func(loginWorld)
	}{
		{"probes are no refusals", loginWorld.testProbesAreNoRefusals},
		{"a revoked token", loginWorld.testRevokedTokenIsExplained},
		{"mistyped tokens", loginWorld.testMistypedTokensAreExplained},
		{"a limit of connections", loginWorld.testConnectionLimitIsExplained},
		{"a slow consumer", loginWorld.testSlowConsumerIsNamed},
		{"permission violations", loginWorld.testViolationsAreFound},
		{"deletes and purges", loginWorld.testRemovalsAreAudited},
		{"a flood of deletes", loginWorld.testFloodOfRemovalsIsFolded},
		{"a frozen service", loginWorld.testRemovalAtFrozenService},
		{"a restarted service", loginWorld.testEventsSurviveRestart},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(w.in(t)) })
	}
}

// machine adds a machine with a grant for shop and a token.
func (w loginWorld) machine(name string, grantFlags ...string) (secret, id string) {
	w.t.Helper()
	p := w.granted(name, grantFlags...)
	w.API(1, w.Admin).Want(w.t, http.StatusOK, "PATCH", "/v1/users/"+name, map[string]any{"machine": true})
	return w.token(p, "--account", "shop")
}

// waitForEvent waits until every node has a refusal or disconnect of the user with this reason, and returns the last node's.
func (w loginWorld) waitForEvent(user string, kind bus.ConnectionEventKind, reason string) (found bus.ConnectionEvent) {
	w.t.Helper()
	for _, node := range w.Nodes() {
		cluster.WaitFor(w.t, patience, fmt.Sprintf("n%d to know the %s of %s as %s", node, kind, user, reason), func() error {
			var d bus.UserDiagnosis
			r := w.API(node, w.Admin).DoWithRetry(w.t, "GET", "/v1/users/"+user+"/diagnosis", nil)
			if r.Status == http.StatusOK {
				r.Decode(w.t, &d)
			}
			events := slices.Concat(d.Refusals, d.Disconnects)
			i := slices.IndexFunc(events, func(e bus.ConnectionEvent) bool { return e.Kind == kind && e.Reason == reason })
			if i < 0 {
				return errors.New(r.String())
			}
			found = events[i]
			return nil
		})
	}
	if found.Advice == "" || found.Address != "127.0.0.1" || string(found.Handle) != user {
		w.t.Errorf("the event is %+v", found)
	}
	return found
}

// wantOutput waits until a command of the admin prints all these words, and returns its stdout and stderr.
func (w loginWorld) wantOutput(args []string, words ...string) (output string) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, fmt.Sprintf("%q to print %q", args, words), func() error {
		r := w.CLI(args...)
		output = r.Stdout + r.Stderr
		if slices.ContainsFunc(words, func(s string) bool { return !strings.Contains(output, s) }) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	return output
}

// wantAttention waits until the list that status prints has an item with these words, and returns the command that it suggests.
func (w loginWorld) wantAttention(words string) (next []string) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, words+" to need attention", func() error {
		var list bus.Attention
		w.API(1, w.Admin).Want(w.t, http.StatusOK, "GET", "/v1/attention", nil).Decode(w.t, &list)
		i := slices.IndexFunc(list.Items, func(item bus.AttentionItem) bool { return strings.Contains(item.What, words) })
		if i < 0 {
			return fmt.Errorf("%+v", list.Items)
		}
		next = strings.Fields(strings.ReplaceAll(list.Items[i].Next, "'", ""))[1:]
		return nil
	})
	return next
}

func (w loginWorld) logsCommand(flags ...string) []string {
	return append([]string{"logs", "--inventory", w.Inventory(), "--local", w.Dir}, flags...)
}

func (w loginWorld) testProbesAreNoRefusals() {
	const probes = `unibus_auth_requests_total{reason="%s",result="probe"}`
	w.CLI("doctor") // its verdict is another test's matter
	cluster.WaitFor(w.t, patience, "each kind of probe", func() error {
		for _, reason := range []string{"anonymous", "unknown", "revoked"} {
			if n := w.Metric(cluster.Authcallout, fmt.Sprintf(probes, reason)); n < 3 {
				return fmt.Errorf("%v probes as %s", n, reason)
			}
		}
		return nil
	})
	for _, i := range w.Nodes() {
		log, err := os.ReadFile(w.LogFile(i, cluster.Authcallout))
		noError(w.t, err)
		if line := regexp.MustCompile(`.*result=deny.*`).Find(log); line != nil {
			w.t.Errorf("n%d has logged a probe: %s", i, line)
		}
	}
	if denials := w.auditRecords("--kind", "denial", "--action", "connect"); len(denials) > 0 {
		w.t.Errorf("probes are in the audit log: %+v", denials)
	}
	w.wantOutput([]string{"conn", "problems", "--json"}, `"events"`)
	if out := w.admin("conn", "problems"); strings.Contains(out, "Refused") {
		w.t.Errorf("probes are among the problems:\n%s", out)
	}
	if out := w.admin(w.logsCommand()...); out != "" {
		w.t.Errorf("the doctor's violations are listed:\n%s", out)
	}

	stranger := team.NewPerson(w.t, "stranger")
	w.wantRefused("a stranger with a probe's name", keyOf(stranger, map[string]any{"name": "unibus-authcallout probe proof:U:1:x"}))
	w.wantOutput([]string{"audit", "list", "--kind", "denial"}, stranger.Key().NKey())
	w.wantOutput([]string{"conn", "problems"}, "the key belongs to no user")
}

func (w loginWorld) testRevokedTokenIsExplained() {
	secret, id := w.machine("billing")
	with := only(map[string]any{"auth_token": secret, "name": "job\x1b[2J"})
	w.login(1, with)
	w.wantOutput([]string{"user", "show", "billing", "--json"}, `"connection_count": 1`, id)
	w.admin("token", "revoke", id, "--yes")
	w.wantRefused("a revoked token", with)
	w.waitForEvent("billing", bus.Disconnect, "token_ended")
	if e := w.waitForEvent("billing", bus.Refusal, "token_ended"); e.Token != id || e.Account != "shop" || e.Unverified {
		w.t.Errorf("the refusal is %+v", e)
	}
	out := w.wantOutput(w.wantAttention("billing was refused"), "the login token has ended (revoked)", "token create --user billing --account shop")
	if strings.Contains(out, "\x1b") || strings.Contains(out, secret) {
		w.t.Errorf("user show prints %q", out)
	}
	w.wantOutput([]string{"audit", "list", "--kind", "denial", "--account", "shop"}, "token_ended")
	w.wantOutput([]string{"audit", "list", "--account", "shop"}, "account.grant", "token.create", "token.revoke")
	cluster.WaitFor(w.t, patience, "the metric", func() error {
		if n := w.Metric(cluster.Membership, "unibus_machines_refused"); n != 3 {
			return fmt.Errorf("the three nodes count %v refused machines", n)
		}
		return nil
	})
	other := w.AddUser("curious")
	if r := w.as(other, "user", "show", "billing", "--json"); r.Code != 0 || strings.Contains(r.Stdout+r.Stderr, id) {
		w.t.Errorf("another member gets %+v", r)
	}
	if r := w.API(1, other).Want(w.t, http.StatusOK, "GET", "/v1/attention", nil); strings.Contains(string(r.Body), "billing") {
		w.t.Errorf("another member gets %s", r)
	}
}

func (w loginWorld) testMistypedTokensAreExplained() {
	secret, id := w.machine("clumsy")
	w.wantRefused("a token that is cut off", tokenOf(secret[:len(secret)-1]))
	if e := w.waitForEvent("clumsy", bus.Refusal, "malformed_token"); e.Token != id || !e.Unverified {
		w.t.Errorf("the refusal is %+v", e)
	}
	w.wantRefused("a wrong secret", tokenOf(secret[:21]+strings.Repeat("a", 32)))
	w.waitForEvent("clumsy", bus.Refusal, "token")
	w.wantRefused("a token with a damaged ID", tokenOf(secret[:6]+secret[7:]))
	out := w.wantOutput(w.wantAttention("a client at 127.0.0.1 was refused"), "(none)", "mistyped or cut off", "wrong secret")
	if strings.Contains(out, secret[21:40]) {
		w.t.Errorf("a part of the secret is shown:\n%s", out)
	}
	w.wantInAuthLog("reason=malformed_token")
}

func (w loginWorld) testConnectionLimitIsExplained() {
	secret, _ := w.machine("leaky", "--full", "--max-connections", "1")
	w.login(1, tokenOf(secret)).KeepAlive()
	w.wantClosedLogins("grant_full", tokenOf(secret), 1)
	if e := w.waitForEvent("leaky", bus.Refusal, "grant_full"); !strings.Contains(e.Next, "account grant shop leaky --max-connections") {
		w.t.Errorf("the refusal is %+v", e)
	}
	w.wantAttention("leaky was refused in account shop")
}

func (w loginWorld) testSlowConsumerIsNamed() {
	secret, _ := w.machine("sluggish")
	noError(w.t, w.login(2, tokenOf(secret)).Sub("bulk", "", "1"))
	publisher, err := w.Dial(2, nats.Token(secret), nats.NoReconnect())
	noError(w.t, err)
	defer publisher.Close()
	payload := make([]byte, 900<<10)
	for range 120 { // more than the server buffers for one client
		noError(w.t, publisher.Publish("bulk", payload))
	}
	noError(w.t, publisher.FlushTimeout(patience))
	w.waitForEvent("sluggish", bus.Disconnect, "slow_consumer")
	w.wantOutput(w.wantAttention("sluggish was dropped as a slow consumer in account shop"), "slow consumer")
	w.wantOutput(w.logsCommand("--user", "sluggish"), "sluggish", "dropped as a slow consumer, on n2")
}

func (w loginWorld) testViolationsAreFound() {
	secret, _ := w.machine("limited", "--allow-publish", "orders.>", "--allow-subscribe", "orders.>")
	for _, c := range w.loginEverywhere(tokenOf(secret)) {
		for _, err := range []error{c.Pub("prices.eu", "", "x"), c.Sub("audit.>", "workers", "1"), c.Pub("x\x1b[2J", "", "x")} {
			if !errors.Is(err, wire.ErrDenied) {
				w.t.Errorf("a forbidden operation gives %v", err)
			}
		}
	}
	out := w.wantOutput(w.logsCommand("--account", "shop"),
		"limited", "may not publish to prices.eu", "may not subscribe to audit.> in queue group workers", "acl explain limited")
	if strings.Contains(out, "\x1b") || regexp.MustCompile(`U[A-Z2-7]{55}`).MatchString(out) {
		w.t.Errorf("logs prints %q", out)
	}
	w.wantOutput(w.logsCommand("--user", "limited", "--json"), `"count": 3`, `"subject": "prices.eu"`)
	if out := w.admin(w.logsCommand("--account", "billing")...); out != "" {
		w.t.Errorf("another account has:\n%s", out)
	}
}

func (w loginWorld) testEventsSurviveRestart() {
	secret, id := w.machine("remembered")
	w.admin("token", "revoke", id, "--yes")
	w.wantRefused("a revoked token", tokenOf(secret))
	w.waitForEvent("remembered", bus.Refusal, "token_ended")
	w.Kill(3, cluster.Membership)
	w.StartNode(3, cluster.Membership)
	w.WaitHealthy(time.Minute, 3)
	cluster.WaitFor(w.t, patience, "the restarted node to count the refusals of all three", func() error {
		if e := w.waitForEvent("remembered", bus.Refusal, "token_ended"); e.Count < 3 {
			return fmt.Errorf("it has %+v", e)
		}
		return nil
	})
}
