package grants

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/control/access"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A new limited grant can't read other clients' replies or join their queue groups, however it is made. A grant from an
// earlier release keeps both, also when it is repeated, extended or applied from a file.
func TestLimitedGrantsCannotReadOthersTraffic(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Accounts: []string{"shop"}})
	w.WriteAdminSeed(w.Admin)
	team.GrantWorld{World: w, T: t}.SetUpGroups()
	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"commands", checkDefaultsOfCommands},
		{"the API", checkDefaultsOfAPI},
		{"earlier grants", checkEarlierGrantsKeepAccess},
		{"the SDK", checkSDKSetsInboxPrefix},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

// The traffic of other clients that a user may be able to reach.
const (
	othersNothing = ""
	othersReplies = "replies"
	othersJobs    = "jobs"
)

// wantReach fails the test unless a new login of p can reach exactly this traffic of other clients.
func wantReach(w team.GrantWorld, p *team.Person, want string) {
	w.T.Helper()
	nc := enterShop(w, p)
	defer nc.Close()
	isAccepted := func(subject, queue string) bool {
		_, err := nc.QueueSubscribeSync(subject, queue)
		team.NoError(w.T, errors.Join(err, nc.Flush()))
		return !strings.Contains(fmt.Sprint(nc.LastError()), subject)
	}

	got := othersNothing
	if isAccepted("_INBOX.>", "") {
		got += othersReplies
	}
	if isAccepted("jobs.new", "workers") {
		got += othersJobs
	}
	if got != want {
		w.T.Errorf("%s reaches %q of other clients, want %q", p.Name, got, want)
	}
}

func checkDefaultsOfCommands(w team.GrantWorld) {
	logger := grantNew(w, "logger", "--preset", "publish:logs.>")
	wantReach(w, logger, othersNothing)
	w.Want(0, "account grant shop logger --allow-subscribe _INBOX.>")
	wantReach(w, logger, othersReplies)
	w.Want(0, "account grant shop logger --private-inbox", "_INBOX.logger")
	wantReach(w, logger, othersNothing)

	watcher := grantNew(w, "watcher", "--subscribe-only")
	wantReach(w, watcher, othersNothing)
	wantReach(w, grantNew(w, "worker", "--subscribe-only", "--allow-subscribe", "> >"), othersJobs)

	for range 2 { // the second token is for a user who exists
		w.Want(0, "token create web --account shop --preset call:prices --json", `"_INBOX.web"`)
	}
}

func checkDefaultsOfAPI(w team.GrantWorld) {
	preset := json.RawMessage(`{"mode":"patterns","presets":["call:prices"]}`)
	for name, rights := range map[string]json.RawMessage{"caller": preset, "listener": json.RawMessage(`{"mode":"subscribe-only"}`)} {
		p := w.AddUser(name)
		w.MustAdminRequest(w.T, http.MethodPut, "/v1/users/"+name+"/grants/shop", map[string]any{"rights": rights})
		wantReach(w, p, othersNothing)
	}

	accounts := []bus.AccountAccess{{Account: "shop", Mode: bus.AccountPatterns, Presets: []bus.Preset{"call:prices"}}}
	w.MustAdminRequest(w.T, http.MethodPost, "/v1/invites", map[string]any{"role": "member", "app_accounts": accounts})
	w.Want(0, "invite list --json", bus.PrivateInbox)

	sso, _ := access.SSO(w.View.State())
	sso.Groups = []bus.SSOGroup{{Group: "dev", Rooms: []bus.InvitedRoom{}, Accounts: accounts}}
	w.MustAdminRequest(w.T, http.MethodPut, "/v1/sso", map[string]any{"sso": sso.SSOSettings})
	w.CurrentView()
	member := w.AddUser("member")
	w.SignIn(member, "dev")
	wantReach(w, member, othersNothing)
}

func checkEarlierGrantsKeepAccess(w team.GrantWorld) {
	// The Store takes permissions as they are, and so writes the records of an earlier release.
	app, tap := w.AddUser("old-app"), w.AddUser("old-tap")
	w.Must(w.Store.GrantAccount(w.T.Context(), "shop", app.Key(),
		bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"call:prices"}}}))
	w.Must(w.Store.GrantAccount(w.T.Context(), "shop", tap.Key(), bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountSubscribeOnly}}))
	w.Want(0, "user set old-app --machine")

	w.Want(0, "token create old-app --account shop --preset call:prices")
	w.Want(0, "account grant shop old-app --preset call:prices --preset call:stock")
	w.Want(0, "account grant shop old-tap --subscribe-only")
	wantReach(w, app, othersReplies)
	wantReach(w, tap, othersJobs)

	newcomer := w.AddUser("new-app")
	file := w.WriteFile(`version: 3
accounts:
  shop:
    users:
      old-app: {presets: [call:stock]}
      old-tap: {access: subscribe-only, max_connections: 5}
      new-app: {presets: [call:stock]}
`)
	w.Want(0, "apply --yes "+file, "keep the shared inbox", "old-app in shop", "can still join queue groups")
	w.Want(0, "apply --check "+file)
	wantReach(w, app, othersReplies)
	wantReach(w, tap, othersJobs)
	wantReach(w, newcomer, othersNothing)
	w.Want(0, "apply --check "+w.WriteFile(w.Want(0, "access export", "_INBOX.>", "> >")))
}

func checkSDKSetsInboxPrefix(w team.GrantWorld) {
	responder := enterShop(w, grantNew(w, "prices", "--preset", "serve:prices"))
	_, err := responder.Subscribe("prices", func(m *nats.Msg) { _ = m.Respond([]byte("42")) })
	team.NoError(w.T, errors.Join(err, responder.Flush()))

	credential := strings.TrimSpace(w.Want(0, "credential create shopper --account shop --preset call:prices"))
	cfg, err := client.Environment(func(name string) string { return map[string]string{"UNIBUS_CREDENTIAL": credential}[name] })
	team.NoError(w.T, err)
	defer cfg.API.Close()
	cluster.WaitFor(w.T, time.Minute, "a reply", func() error {
		nc, err := client.ConnectAccount(cfg, "shop")
		if err != nil {
			return err
		}
		defer nc.Close()
		_, err = nc.Request("prices", nil, 5*time.Second)
		return err
	})
}

// During an upgrade, nodes of the previous release answer requests and logins. Today's unibusctl gets the same defaults
// from them, and they enforce the stored grants.
func TestOlderNodesGiveLimitedDefaults(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	now := cluster.Binaries(t)
	w := team.GrantWorld{World: team.Start(t, cluster.Options{Bin: cluster.Released(t, cluster.Release12b), Accounts: []string{"shop"}}), T: t}
	w.WriteAdminSeed(w.Admin)
	app := grantNew(w, "old-app", "--preset", "call:prices")

	w.Bin = now // only for commands: the nodes keep running
	wantReach(w, grantNew(w, "logger", "--preset", "publish:logs.>"), othersNothing)
	wantReach(w, grantNew(w, "watcher", "--subscribe-only"), othersNothing)
	w.Want(0, "token create web --account shop --preset call:prices --json", `"_INBOX.web"`)
	w.Want(0, "invite create guest --account shop --preset call:prices")
	w.Want(0, "invite list --json", bus.PrivateInbox)
	w.Want(0, "room create jobs")
	w.Want(0, "room show jobs --json", "restrict_queues")

	w.Want(0, "account grant shop old-app --preset call:prices --preset call:stock")
	wantReach(w, app, othersReplies)
}
