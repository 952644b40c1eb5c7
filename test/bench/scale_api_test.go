package bench

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
)

// This file has the API routes and SDK calls of BenchmarkScale. The routes that change something are timed through the SDK.

// readRoutes returns the routes of the signed API, such as "GET /v1/users", from the node's OpenAPI document.
func readRoutes(w *scaleWorld) (routes []string) {
	paths, _ := openapi.Read(w.T, w.World).Raw["paths"].(dict)
	for path, item := range paths {
		methods, _ := item.(dict)
		for method := range methods {
			if strings.HasPrefix(path, "/v1/") {
				routes = append(routes, strings.ToUpper(method)+" "+path)
			}
		}
	}
	slices.Sort(routes)
	return routes
}

func knownRoutes(routes []string) []string { return withKind("route", routes) }

func withKind(kind string, names []string) (entries []string) {
	for _, name := range names {
		entries = append(entries, kind+" "+name)
	}
	return entries
}

// unpreparedReads ends the routes that need something which a scaleWorld lacks, such as an encrypted room.
var unpreparedReads = []string{"/v1/line", "/v1/sso", "/keys", "/encryption-keys", "/last", "/responders"}

// routeOperations returns a request to each GET route, as far as its path needs only a user or a room.
func routeOperations(routes []string) (ops []operation) {
	fill := strings.NewReplacer("{user}", shopUser, "{room}", "ops")
	for _, route := range routes {
		path, isRead := strings.CutPrefix(fill.Replace(route), "GET ")
		isUnprepared := slices.ContainsFunc(unpreparedReads, func(end string) bool { return strings.HasSuffix(path, end) })
		if !isRead || isUnprepared || strings.Contains(path, "{") {
			continue
		}
		ops = append(ops, operation{label: "api: " + route, run: func(ctx context.Context, w *scaleWorld, _ int) (processUsage, error) {
			response, err := w.API(1, w.Admin).Send(ctx, team.Request{Method: http.MethodGet, Path: path})
			if err == nil && response.Status != http.StatusOK {
				err = fmt.Errorf("%s", response)
			}
			return processUsage{}, err
		}})
	}
	return ops
}

func knownSDKCalls() []string {
	var names []string
	for method := range reflect.TypeFor[*sdk.Client]().Methods() {
		names = append(names, method.Name)
	}
	return withKind("sdk", names)
}

// sdkCall is the context of one call of the SDK.
type sdkCall struct {
	*sdk.Client
	w    *scaleWorld
	name string // for the user or room that the calls of this round create
}

// sdkCalls lists calls, each with a label whose first word is the method's name.
type sdkCalls []struct {
	label string
	call  func(ctx context.Context, c sdkCall) error
}

// sdkOperations returns the calls of the SDK. They use this build's SDK with olderRelease too.
func sdkOperations() []operation {
	return slices.Concat(
		asAdmin(slices.Concat(clusterReads, accountReads, userChanges, roomChanges)),
		asOwner(accountReads),
	)
}

func asAdmin(calls sdkCalls) []operation {
	return calls.operations("sdk: ", func(w *scaleWorld) *sdk.Client { return w.admin })
}

func asOwner(calls sdkCalls) []operation {
	ops := calls.operations("owner: sdk: ", func(w *scaleWorld) *sdk.Client { return w.lead })
	for i := range ops {
		ops[i].isNew = true
	}
	return ops
}

func (calls sdkCalls) operations(prefix string, clientOf func(*scaleWorld) *sdk.Client) (ops []operation) {
	for _, c := range calls {
		ops = append(ops, operation{
			label: prefix + c.label, covers: "sdk " + strings.Fields(c.label)[0],
			run: func(ctx context.Context, w *scaleWorld, n int) (processUsage, error) {
				return processUsage{}, c.call(ctx, sdkCall{clientOf(w), w, fmt.Sprint("sdk-", n)})
			},
		})
	}
	return ops
}

var clusterReads = sdkCalls{
	{"Me", func(ctx context.Context, c sdkCall) error { return errorOf(c.Me(ctx)) }},
	{"AccessRevision", func(ctx context.Context, c sdkCall) error { return errorOf(c.AccessRevision(ctx)) }},
	{"Revisions", func(ctx context.Context, c sdkCall) error { return errorOf(c.Revisions(ctx)) }},
	{"AllUsers", func(ctx context.Context, c sdkCall) error { return errorOf(c.AllUsers(ctx, bus.UserQuery{})) }},
	{"AllUsers by prefix", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.AllUsers(ctx, bus.UserQuery{Prefix: "u0001"}))
	}},
	{"AllUsers by role", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.AllUsers(ctx, bus.UserQuery{Role: bus.Admin}))
	}},
	{"UsersByKey", func(ctx context.Context, c sdkCall) error { return errorOf(c.UsersByKey(ctx, c.w.keys[:20])) }},
	{"User", func(ctx context.Context, c sdkCall) error { return errorOf(c.User(ctx, shopUser)) }},
	{"UserAccess", func(ctx context.Context, c sdkCall) error { return errorOf(c.UserAccess(ctx, shopUser)) }},
	{"DiagnoseUser", func(ctx context.Context, c sdkCall) error { return errorOf(c.DiagnoseUser(ctx, shopUser)) }},
	{"Grants", func(ctx context.Context, c sdkCall) error { return errorOf(c.Grants(ctx, bus.GrantQuery{})) }},
	{"LoginTokens", func(ctx context.Context, c sdkCall) error { return errorOf(c.LoginTokens(ctx, "")) }},
	{"WorkloadLogins", func(ctx context.Context, c sdkCall) error { return errorOf(c.WorkloadLogins(ctx, "")) }},
	{"AppAccounts", func(ctx context.Context, c sdkCall) error { return errorOf(c.AppAccounts(ctx, bus.AppAccountQuery{})) }},
}

var accountReads = sdkCalls{
	{"Grants of shop", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.Grants(ctx, bus.GrantQuery{Account: "shop"}))
	}},
	{"FindLoginTokens of shop", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: "shop"}))
	}},
	{"FindLoginTokens by ID", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.FindLoginTokens(ctx, bus.LoginTokenQuery{ID: c.w.shopTokenIDs[0]}))
	}},
	{"FindWorkloadLogins of shop", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: "shop"}))
	}},
	{"AppAccounts of shop", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.AppAccounts(ctx, bus.AppAccountQuery{Account: "shop"}))
	}},
	{"AppStreams of shop", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.AppStreams(ctx, bus.AppFiguresQuery{Account: "shop"}))
	}},
	{"Connections of shop", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.Connections(ctx, bus.ConnectionQuery{Account: "shop"}))
	}},
	{"Attention", func(ctx context.Context, c sdkCall) error { return errorOf(c.Attention(ctx)) }},
}

var fullAccess = bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}}

// userChanges take one user from their registration to their revocation.
var userChanges = sdkCalls{
	{"AddUser", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.AddUser(ctx, record.RandomPublicKey(), bus.Handle(c.name), bus.Member))
	}},
	{"PatchUser", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.PatchUser(ctx, c.name, bus.UserPatch{Machine: new(true)}))
	}},
	{"PreviewGrant", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.PreviewGrant(ctx, "shop", c.name, fullAccess))
	}},
	{"GrantAccount", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.GrantAccount(ctx, "shop", c.name, fullAccess))
	}},
	{"CreateLoginToken", func(ctx context.Context, c sdkCall) error {
		token, err := c.CreateLoginToken(ctx, c.name, bus.NewLoginToken{Account: "shop"})
		c.w.created["token of "+c.name] = token.ID
		return err
	}},
	{"RevokeLoginToken", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.RevokeLoginToken(ctx, c.w.created["token of "+c.name]))
	}},
	{"Kick", func(ctx context.Context, c sdkCall) error { return errorOf(c.Kick(ctx, c.name, "", 0)) }},
	{"RevokeAccount", func(ctx context.Context, c sdkCall) error { return errorOf(c.RevokeAccount(ctx, "shop", c.name)) }},
	{"SuspendUser", func(ctx context.Context, c sdkCall) error { return errorOf(c.SuspendUser(ctx, c.name)) }},
	{"ResumeUser", func(ctx context.Context, c sdkCall) error { return errorOf(c.ResumeUser(ctx, c.name)) }},
	{"RotateUser", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.RotateUser(ctx, c.name, record.RandomPublicKey()))
	}},
	{"RevokeUser", func(ctx context.Context, c sdkCall) error { return errorOf(c.RevokeUser(ctx, c.name, false)) }},
}

// roomChanges take one room from its creation to its archiving.
var roomChanges = sdkCalls{
	{"CreateRoom", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.CreateRoom(ctx, bus.NewRoom{Room: bus.RoomID(c.name)}))
	}},
	{"SetMember", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.SetMember(ctx, bus.RoomID(c.name), "lead", bus.Writer))
	}},
	{"RemoveMember", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.RemoveMember(ctx, bus.RoomID(c.name), "lead"))
	}},
	{"ArchiveRoom", func(ctx context.Context, c sdkCall) error {
		return errorOf(c.ArchiveRoom(ctx, bus.RoomID(c.name), false))
	}},
}
