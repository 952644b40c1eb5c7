package api

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// listWorld has the accounts shop and bank. Every name that is private to bank contains "bank".
type listWorld struct {
	*world
	viewer, limited *team.Person      // users of shop with read-only access, and with access to one subject
	tokens          map[string]string // IDs by name
}

func newListWorld(t *testing.T, bin string) *listWorld {
	w := &listWorld{
		world:  newWorld(t, cluster.Options{Bin: bin, Accounts: []string{"shop", "bank"}}),
		tokens: map[string]string{},
	}
	w.WriteAdminSeed(w.Admin)
	w.viewer, w.limited = w.AddUser("viewer"), w.AddUser("limited")
	w.AddUser("bank-suspended")
	w.MustRun(t, "account", "grant", "shop", "viewer", "--read-only")
	w.MustRun(t, "account", "grant", "shop", "limited", "--allow-publish", "orders.new", "--deny-subscribe", ">")
	w.MustRun(t, "account", "grant", "bank", "bank-suspended")
	w.MustRun(t, "user", "suspend", "bank-suspended", "--yes")

	admin := w.SDK(t, w.Admin)
	signer := team.NewPerson(t, "issuer").Key() // with its keys given, the nodes never contact the issuer
	keys := fmt.Sprintf(`{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"1","x":%q}]}`, base64.RawURLEncoding.EncodeToString(signer[:]))
	_, err := admin.SetIssuer(t.Context(), "k8s", bus.IssuerSettings{URL: "https://k8s.example.org", Keys: keys}, false)
	team.NoError(t, err)
	for user, accounts := range map[string][]bus.AppAccount{"mailer": {"shop"}, "shared": {"shop", "bank", ""}, "bank-teller": {"bank"}} {
		w.AddUser(user)
		_, err := admin.PatchUser(t.Context(), user, bus.UserPatch{Machine: new(true)})
		team.NoError(t, err)
		for _, account := range accounts {
			w.addLogins(t, user, account)
		}
	}
	return w
}

// addLogins gives user a grant, a token and a workload login for account. Without an account, it adds a token for rooms.
func (w *listWorld) addLogins(t *testing.T, user string, account bus.AppAccount) {
	admin := w.SDK(t, w.Admin)
	if account != "" {
		w.MustRun(t, "account", "grant", string(account), user)
		rule := bus.WorkloadRule{Issuer: "k8s", Account: account, Claims: []bus.Claim{{Name: "sub", Value: "system:serviceaccount:apps:" + user}}}
		_, err := admin.SetWorkloadLogin(t.Context(), user, string(account), rule, false)
		team.NoError(t, err)
	}
	token, err := admin.CreateLoginToken(t.Context(), user, bus.NewLoginToken{Account: account})
	team.NoError(t, err)
	w.tokens[user+"/"+string(account)] = token.ID
}

// wantRows fails unless the rows that a list has returned have exactly the names in want, in any order.
func wantRows[T any](t *testing.T, what string, rows []T, err error, want string) {
	t.Helper()
	var names []string
	for _, row := range rows {
		switch row := any(row).(type) {
		case bus.UserInfo:
			names = append(names, string(row.Handle))
		case bus.GrantInfo:
			names = append(names, fmt.Sprint(row.Handle, "/", row.Account))
		case bus.LoginTokenInfo:
			names = append(names, fmt.Sprint(row.Handle, "/", row.Account))
		case bus.ConnectionInfo:
			names = append(names, fmt.Sprint(row.Handle, "/", row.Account))
		case bus.WorkloadInfo:
			names = append(names, fmt.Sprint(row.Handle, "/", row.Account))
		}
	}
	slices.Sort(names)
	if got := strings.Join(names, " "); err != nil || got != want {
		t.Errorf("%s: got %q, want %q: %v", what, got, want, err)
	}
}

func TestAccountLists(t *testing.T) {
	tier.Long(t)
	w := newListWorld(t, "")
	t.Run("filters", w.testFilters)
	t.Run("viewer", w.testViewerSeesTheAccount)
	t.Run("outsider", w.testOutsiderSeesNobodyElse)
	t.Run("revision", w.testAccessRevision)
	t.Run("connections", w.testConnectionsByAccount)
	t.Run("bad filters", func(t *testing.T) {
		nkey := w.viewer.Key().NKey()
		for _, query := range []string{"keys=viewer", "keys=" + nkey + "&prefix=v", "keys=" + strings.Repeat(nkey+",", 100) + nkey, "prefix="} {
			w.API(1, w.Admin).Want(t, http.StatusBadRequest, "GET", "/v1/users?"+query, nil)
		}
	})
}

// The previous release rejects the filters, so the SDK has to apply them itself.
func TestListFiltersWithOlderNodes(t *testing.T) {
	tier.Long(t)
	newListWorld(t, cluster.Released(t, cluster.Release12b)).testFilters(t)
}

func (w *listWorld) testFilters(t *testing.T) {
	admin, ctx := w.SDK(t, w.Admin), t.Context()
	tokens, err := admin.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: "bank"})
	wantRows(t, "tokens by account", tokens, err, "bank-teller/bank shared/bank")
	tokens, err = admin.FindLoginTokens(ctx, bus.LoginTokenQuery{ID: w.tokens["shared/"][:12]})
	wantRows(t, "tokens by ID", tokens, err, "shared/")
	logins, err := admin.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: "shop", User: "shared"})
	wantRows(t, "workload logins", logins, err, "shared/shop")

	users, err := admin.AllUsers(ctx, bus.UserQuery{Prefix: "bank-", Limit: 1})
	wantRows(t, "users by prefix", users, err, "bank-suspended bank-teller")
	users, err = admin.AllUsers(ctx, bus.UserQuery{Invite: "0123456789abcdef"})
	wantRows(t, "users by invite", users, err, "")

	users, err = admin.AllUsers(ctx, bus.UserQuery{SimilarTo: "amiler"})
	wantRows(t, "users with a similar name", users, err, "mailer")
	users, err = admin.AllUsers(ctx, bus.UserQuery{Status: bus.Suspended})
	wantRows(t, "users by status", users, err, "bank-suspended")

	for _, count := range []int{150, 450} { // more than fit in one request, and so many that listing all users is cheaper
		keys := []bus.UserKey{w.viewer.Key()}
		for range count {
			keys = append(keys, team.NewPerson(t, "unknown").Key())
		}
		users, err = admin.UsersByKey(ctx, append(keys, w.limited.Key(), w.viewer.Key()))
		wantRows(t, "users by key", users, err, "limited viewer")
	}

	list, err := admin.AppAccounts(ctx, bus.AppAccountQuery{SkipUsage: true})
	if err != nil || len(list.Accounts) != 2 || !list.Accounts[0].Declared || len(list.Missing) > 0 {
		t.Errorf("without their usage, want both accounts from all nodes: %+v, %v", list, err)
	}
}

func (w *listWorld) testViewerSeesTheAccount(t *testing.T) {
	viewer, ctx := w.SDK(t, w.viewer), t.Context()
	grants, err := viewer.Grants(ctx, bus.GrantQuery{Account: "shop"})
	wantRows(t, "grants", grants, err, "limited/shop mailer/shop shared/shop viewer/shop")
	grants, err = viewer.Grants(ctx, bus.GrantQuery{})
	wantRows(t, "grants without an account", grants, err, "viewer/shop")
	tokens, err := viewer.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: "shop"})
	wantRows(t, "tokens", tokens, err, "mailer/shop shared/shop")
	tokens, err = viewer.FindLoginTokens(ctx, bus.LoginTokenQuery{ID: w.tokens["shared/shop"]})
	wantRows(t, "a token by its ID", tokens, err, "shared/shop")
	logins, err := viewer.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: "shop"})
	wantRows(t, "workload logins", logins, err, "mailer/shop shared/shop")

	list, err := viewer.AppAccounts(ctx, bus.AppAccountQuery{})
	if err != nil || len(list.Accounts) != 1 || list.Accounts[0].Users != 4 || !list.Accounts[0].AllUsers {
		t.Errorf("want shop with all of its 4 users: %+v, %v", list, err)
	}

	// The SDK filters responses too, so look at them as they are sent.
	api := w.API(1, w.viewer)
	paths := []string{"/v1/app-accounts", "/v1/app-accounts?app_account=shop", "/v1/app-accounts?app_account=bank"}
	for _, list := range []string{"/v1/grants?all=true&", "/v1/tokens?", "/v1/workloads?"} {
		paths = append(paths, list+"app_account=shop", list+"app_account=shop&user=shared", list+"app_account=bank")
		api.Want(t, http.StatusForbidden, "GET", list+"app_account=bank&user=shared", nil)
		api.Want(t, http.StatusForbidden, "GET", list+"user=shared", nil)
		api.Want(t, http.StatusNotFound, "GET", list+"app_account=shop&user=bank-suspended", nil)
		api.Want(t, http.StatusNotFound, "GET", list+"app_account=shop&user=nobody", nil)
	}
	private := []string{w.tokens["shared/bank"], w.tokens["shared/"], w.tokens["bank-teller/bank"]}
	for _, id := range private {
		paths = append(paths, "/v1/tokens?id="+id, "/v1/tokens?id="+id[:1], "/v1/tokens?app_account=shop&id="+id)
	}
	for _, path := range paths {
		body := string(api.Want(t, http.StatusOK, "GET", path, nil).Body)
		if slices.ContainsFunc(append(private, "bank"), func(text string) bool { return strings.Contains(body, text) }) {
			t.Errorf("%s shows something from outside the account: %s", path, body)
		}
	}
}

func (w *listWorld) testOutsiderSeesNobodyElse(t *testing.T) {
	limited, ctx := w.SDK(t, w.limited), t.Context()
	grants, err := limited.Grants(ctx, bus.GrantQuery{Account: "shop"})
	wantRows(t, "grants for a user with limited access", grants, err, "limited/shop")
	tokens, err := limited.FindLoginTokens(ctx, bus.LoginTokenQuery{ID: w.tokens["mailer/shop"]})
	wantRows(t, "tokens for a user with limited access", tokens, err, "")

	list, err := limited.AppAccounts(ctx, bus.AppAccountQuery{Account: "shop"})
	if err != nil || len(list.Accounts) != 1 || list.Accounts[0].Users != 1 || list.Accounts[0].AllUsers {
		t.Errorf("a user with limited access can count the others: %+v, %v", list, err)
	}
}

// The servers are asked only about the accounts in question. The lists must still have the viewer's own connections to the
// rooms, and those of suspended users, which wait in another NATS account.
func (w *listWorld) testConnectionsByAccount(t *testing.T) {
	waiting, banker := w.AddUser("waiting"), w.AddUser("banker")
	w.MustRun(t, "account", "grant", "shop", "waiting")
	w.MustRun(t, "account", "grant", "bank", "banker")
	w.MustRun(t, "user", "suspend", "waiting", "--yes")
	for p, account := range map[*team.Person]bus.AppAccount{w.viewer: "shop", waiting: "shop", banker: "bank"} {
		_, err := w.Dial(2, team.KeyOfPerson(p), nats.Token(account.NATSAccount()))
		team.NoError(t, err)
	}
	w.ConnectNATS(t, 3, w.viewer)

	list, err := w.SDK(t, w.viewer).Connections(t.Context(), bus.ConnectionQuery{})
	wantRows(t, "a viewer's list", list.Connections, err, "viewer/ viewer/shop waiting/shop")
	list, err = w.SDK(t, w.Admin).Connections(t.Context(), bus.ConnectionQuery{Account: "shop"})
	wantRows(t, "an account's list", list.Connections, err, "viewer/shop waiting/shop")
	if list.Servers != "3/3" {
		t.Errorf("%s servers have answered", list.Servers)
	}
	list, err = w.SDK(t, w.Admin).Connections(t.Context(), bus.ConnectionQuery{Account: "shop", Server: "n1"})
	wantRows(t, "an account's list on another node", list.Connections, err, "")
}

func (w *listWorld) testAccessRevision(t *testing.T) {
	viewer := w.SDK(t, w.viewer)
	revision := func() uint64 {
		revision, err := viewer.AccessRevision(t.Context())
		team.NoError(t, err)
		return revision
	}

	first := revision()
	w.CurrentView() // writes a barrier, which isn't an access record
	if second := revision(); first == 0 || second != first {
		t.Errorf("without a change, the revision went from %d to %d", first, second)
	}
	w.MustRun(t, "token", "revoke", w.tokens["mailer/shop"], "--yes")
	if revision() == first {
		t.Errorf("the revision is still %d after a change", first)
	}
}
