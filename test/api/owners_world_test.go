package api

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// ownersWorld is a cluster with two teams that each run an application account. All that belongs to a team has the account's
// name in its own, so a search of a response finds it.
type ownersWorld struct {
	*apiWorld
	admin        *sdk.Client
	issuer       *external.Issuer
	otter, zebra *accountTeam
}

// accountTeam is what one application account has.
type accountTeam struct {
	account bus.AppAccount

	owner  *team.Person // ACCOUNT-lead
	member *team.Person // ACCOUNT-dev, with full access from an admin
	guest  *team.Person // ACCOUNT-guest, with full access from the owner's invite
	shared *team.Person // has both accounts and a room, and a name that belongs to neither team

	tokenID, sharedTokenID, inviteID string
	jwt                              string     // for the workload login of the service
	connElsewhere                    *nats.Conn // of the shared user, to the other account
}

// privateRoom is a room that belongs to neither team.
const privateRoom = "walrus"

var fullAccess = bus.AccountRights{Mode: bus.AccountFull}

// newOwnersWorld returns a world whose teams have only their people. Rate limits are off.
func newOwnersWorld(t *testing.T, o cluster.Options) *ownersWorld {
	t.Helper()
	o.Accounts = []string{"otter", "zebra"}
	o.Env = map[cluster.Service]map[string]string{
		cluster.Membership: {"UNIBUS_RATE_KEY": "100000:100000", "UNIBUS_RATE_ADDRESS": "100000:100000"},
	}
	w := &ownersWorld{apiWorld: newAPIWorld(t, o)}
	w.admin = w.SDK(t, w.Admin)
	w.otter = w.addTeam(t, "otter")
	w.zebra = w.addTeam(t, "zebra")
	return w
}

// must returns a function that fails the test if a call's last result is an error.
func must(t *testing.T) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		team.NoError(t, err)
	}
}

func (w *ownersWorld) addTeam(t *testing.T, account bus.AppAccount) *accountTeam {
	t.Helper()
	tm := &accountTeam{account: account}
	tm.owner = w.addOwner(t, tm.name("lead"), account)
	tm.member = w.Add(t, tm.name("dev"))
	must(t)(w.admin.GrantAccount(t.Context(), account, tm.member.Name, bus.GrantChange{Rights: &fullAccess}))
	tm.guest = w.join(t, w.invite(t, tm.owner, account, tm.name("guest")))
	return tm
}

func (tm *accountTeam) name(suffix string) string { return string(tm.account) + "-" + suffix }

func (w *ownersWorld) addOwner(t *testing.T, name string, account bus.AppAccount) *team.Person {
	t.Helper()
	p := w.Add(t, name)
	must(t)(w.admin.GrantAccount(t.Context(), account, name, bus.GrantChange{Rights: new(bus.OwnerRights())}))
	return p
}

func (w *ownersWorld) invite(t *testing.T, owner *team.Person, account bus.AppAccount, name string) bus.InviteCreated {
	t.Helper()
	invite, err := w.SDK(t, owner).CreateInvite(t.Context(), bus.NewInvite{
		Role: bus.Member, Handle: bus.Handle(name), Accounts: []bus.AccountAccess{{Account: account, AccountRights: fullAccess}},
	})
	team.NoError(t, err)
	return invite
}

func (w *ownersWorld) join(t *testing.T, invite bus.InviteCreated) *team.Person {
	t.Helper()
	p := team.NewPerson(t, string(invite.Handle))
	must(t)(w.SDK(t, p).Enroll(t.Context(), invite.Token, ""))
	return p
}

// addService has an owner create a service, and returns a token of it.
func (w *ownersWorld) addService(t *testing.T, owner *team.Person, account bus.AppAccount, name string) bus.LoginTokenCreated {
	t.Helper()
	client := w.SDK(t, owner)
	must(t)(client.CreateService(t.Context(), account, bus.Handle(name), bus.GrantChange{Rights: &fullAccess}))
	token, err := client.CreateLoginToken(t.Context(), name, bus.NewLoginToken{Account: account, Name: name + "-token"})
	team.NoError(t, err)
	return token
}

// fill gives both teams one of everything, and waits until the nodes report all of it.
func (w *ownersWorld) fill(t *testing.T) {
	t.Helper()
	w.issuer = external.StartIssuer(t)
	ca, err := os.ReadFile(w.issuer.CAFile)
	team.NoError(t, err)
	must(t)(w.admin.SetIssuer(t.Context(), "prod", bus.IssuerSettings{URL: w.issuer.URL, CA: string(ca)}, false))
	must(t)(w.admin.FetchIssuerKeys(t.Context(), "prod"))
	must(t)(w.admin.CreateRoom(t.Context(), bus.NewRoom{Room: privateRoom}))

	w.otter.shared = w.Add(t, "dana")
	w.zebra.shared = w.Add(t, "erin")
	for _, tm := range []*accountTeam{w.otter, w.zebra} {
		must(t)(w.admin.SetMember(t.Context(), privateRoom, tm.shared.Name, bus.Writer))
		w.fillService(t, tm)
		tm.inviteID = w.invite(t, tm.owner, tm.account, tm.name("invited")).ID

		_, tm.connElsewhere = w.connectSharedUser(t, w.otherTeam(tm), tm.shared)
		tm.sharedTokenID, _ = w.connectSharedUser(t, tm, tm.shared)
	}

	for _, path := range []string{"/v1/app-consumers", "/v1/connection-events", "/v1/connections"} {
		cluster.WaitFor(t, cluster.Patience, "both accounts in "+path, func() error {
			body := string(w.AdminClient.Want(t, http.StatusOK, "GET", path, nil).Body)
			if !strings.Contains(body, `"otter"`) || !strings.Contains(body, `"zebra"`) {
				return fmt.Errorf("the response is %s", body)
			}
			return nil
		})
	}
}

func (w *ownersWorld) otherTeam(tm *accountTeam) *accountTeam {
	if tm == w.otter {
		return w.zebra
	}
	return w.otter
}

// fillService adds the service ACCOUNT-svc with a token, a workload login, a connection, a stream and a rejected login.
func (w *ownersWorld) fillService(t *testing.T, tm *accountTeam) {
	t.Helper()
	service, owner := tm.name("svc"), w.SDK(t, tm.owner)
	token := w.addService(t, tm.owner, tm.account, service)
	tm.tokenID = token.ID

	rule := bus.WorkloadRule{Issuer: "prod", Account: tm.account, Claims: []bus.Claim{{Name: "sub", Value: tm.name("pod")}}}
	login, err := owner.SetWorkloadLogin(t.Context(), service, tm.name("job"), rule, false)
	team.NoError(t, err)
	tm.jwt = w.issuer.Token(login.Workload.Audience, external.Claims{"sub": "a-stranger"})

	js, err := jetstream.New(w.dialAccount(t, nats.Token(token.Token), nats.Name(tm.name("app"))))
	team.NoError(t, err)
	cluster.WaitFor(t, cluster.Patience, "a stream with a consumer", func() error {
		stream, err := js.CreateOrUpdateStream(t.Context(), jetstream.StreamConfig{Name: tm.name("stream"), MaxBytes: 1 << 20})
		if err != nil {
			return err
		}
		_, err = stream.CreateOrUpdateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: tm.name("consumer")})
		return err
	})

	revoked, err := owner.CreateLoginToken(t.Context(), service, bus.NewLoginToken{Account: tm.account, Name: tm.name("revoked")})
	team.NoError(t, err)
	must(t)(owner.RevokeLoginToken(t.Context(), revoked.ID))
	if _, err := w.Dial(1, nats.Token(revoked.Token)); err == nil {
		t.Fatal("a revoked token logs in")
	}
}

// connectSharedUser has tm's owner give p some subjects of the account, and connects p there with a token of their own.
func (w *ownersWorld) connectSharedUser(t *testing.T, tm *accountTeam, p *team.Person) (tokenID string, nc *nats.Conn) {
	t.Helper()
	subjects := bus.SubjectPatterns{Allow: []string{tm.name("subject")}}
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: subjects, Subscribe: subjects}
	must(t)(w.SDK(t, tm.owner).GrantAccount(t.Context(), tm.account, p.Name, bus.GrantChange{Rights: &rights}))
	token, err := w.SDK(t, p).CreateLoginToken(t.Context(), p.Name, bus.NewLoginToken{Account: tm.account, Name: tm.name("laptop")})
	team.NoError(t, err)

	nc = w.dialAccount(t, nats.Token(token.Token), nats.Name(tm.name("laptop")))
	team.NoError(t, nc.Publish(tm.name("forbidden"), nil)) // a permission violation
	return token.ID, nc
}

// dialAccount returns a connection that stays closed once the cluster closes it.
func (w *ownersWorld) dialAccount(t *testing.T, options ...nats.Option) (nc *nats.Conn) {
	t.Helper()
	options = append(options, nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	cluster.WaitFor(t, cluster.Patience, "a login", func() (err error) {
		nc, err = w.Dial(1, options...)
		return err
	})
	return nc
}

// currentClient is the header of a client of this release.
var currentClient = http.Header{protocol.FeaturesHeader: {
	protocol.TopicsFeature, protocol.AuditorFeature, protocol.RightsFeature, protocol.ReadStreamFeature, protocol.OwnersFeature,
}}

// parseRequest returns the request that line describes: a method, a path and an optional JSON body, separated by spaces.
func parseRequest(line string) team.Request {
	method, rest, _ := strings.Cut(line, " ")
	path, body, hasBody := strings.Cut(rest, " ")
	q := team.Request{Method: method, Path: path, Header: maps.Clone(currentClient)}
	if hasBody {
		q.Body = []byte(body)
	}
	return q
}

// send sends the request that line describes to a node as p, and repeats it while the node is briefly unable to decide.
func (w *ownersWorld) send(t *testing.T, node int, p *team.Person, line string) (r *team.Response) {
	t.Helper()
	q := parseRequest(line)
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()

	err := cluster.Poll(ctx, func(ctx context.Context) (err error) {
		r, err = w.API(node, p).Send(ctx, q)
		if err == nil && r.IsRetryable(q.Method) {
			return fmt.Errorf("the response is %s", r)
		}
		return err
	})
	if err != nil {
		t.Fatalf("%s: %v", line, err)
	}
	return r
}

// want is like send on node 1, and fails the test unless the response has the given status.
func (w *ownersWorld) want(t *testing.T, status int, p *team.Person, line string) *team.Response {
	t.Helper()
	r := w.send(t, 1, p, line)
	if r.Status != status {
		t.Fatalf("%s as %s: %s, want %d", line, p.Name, r, status)
	}
	return r
}

// stored returns an account's grants, tokens, workload logins and invites, as an admin sees them.
func (w *ownersWorld) stored(t *testing.T, account bus.AppAccount) string {
	t.Helper()
	grants, err := w.admin.Grants(t.Context(), bus.GrantQuery{Account: account, All: true})
	team.NoError(t, err)
	workloads, err := w.admin.FindWorkloadLogins(t.Context(), bus.WorkloadQuery{Account: account})
	team.NoError(t, err)
	invites, err := w.admin.AccountInvites(t.Context(), account)
	team.NoError(t, err)
	tokens, err := w.admin.FindLoginTokens(t.Context(), bus.LoginTokenQuery{Account: account})
	team.NoError(t, err)

	parts := []any{grants, workloads, invites}
	for _, token := range tokens { // not the whole token, whose last use changes
		parts = append(parts, token.ID, token.Ended, token.ExpiresAt)
	}
	text, err := json.Marshal(parts)
	team.NoError(t, err)
	return string(text)
}
