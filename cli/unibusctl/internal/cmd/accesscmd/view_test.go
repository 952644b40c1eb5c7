package accesscmd

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/internal/control/record"
)

// The most used outputs, by the command line that shows them.
func TestTerminalScreens(t *testing.T) {
	bob, ann := cmdtest.User("bob", bus.Member, bus.Active), cmdtest.User("ann", bus.Admin, bus.Active)
	bob.ExpiresAt = cmdtest.Time(30 * cmdtest.Day)
	detail := bus.UserDetail{
		UserInfo: bob, Rooms: []bus.RoomGrant{{Room: "alerts", Role: bus.Reader}, {Room: "ops", Role: bus.Writer}},
		Invitations: []bus.RoomInvitation{{Room: "vault", Role: bus.Writer, Handle: "ann"}},
	}
	revoked := cmdtest.Change("revoked bob", 0)
	revoked.Closed, revoked.Servers = 2, "3/3"
	change := func(c bus.Change) func(*cmdutil.App) error {
		return func(a *cmdutil.App) error { return cmdutil.PrintChange(a, c) }
	}
	all := map[string]func(a *cmdutil.App) error{
		"user revoke":    change(revoked),
		"user revoke -v": func(a *cmdutil.App) error { a.Verbose = true; return cmdutil.PrintChange(a, revoked) },
		"user revoke, one down": func(*cmdutil.App) error {
			c := cmdtest.Change("revoked bob", 1)
			c.Verified, c.Unproven, c.Servers = false, []string{"n3"}, "2/3"
			return cmdutil.CheckConfirmed(c, "repeat unibusctl user revoke to confirm it")
		},
		"join": func(a *cmdutil.App) error { return showJoinResult(a, join.Result{User: detail}) },
		"whoami": func(a *cmdutil.App) error {
			return printUser(a, detail,
				&record.Quota{
					Rooms: bus.QuotaUsage{Used: 2, Limit: 500}, Changes: bus.QuotaUsage{Used: 9, Limit: 5000},
					Reserved: bus.QuotaUsage{Limit: 512 << 20}, Stored: bus.QuotaUsage{Limit: 2 << 30},
				})
		},
		"user show, with an account": func(a *cmdutil.App) error {
			return printUser(a, bus.UserDetail{UserInfo: bob, Grants: []bus.GrantInfo{grantOfPatterns("bob", "orders.>")}}, nil)
		},
		"user show, with limits": func(a *cmdutil.App) error {
			return printUser(a, bus.UserDetail{UserInfo: bob, Rooms: []bus.RoomGrant{
				{Room: "alerts", Role: bus.Reader},
				{Room: "fleet", Role: bus.Reader, ExpiresAt: cmdtest.Time(cmdtest.Day), Topics: &bus.TopicPermissions{Subscribe: []string{"status.>"}}},
				{Room: "ops", Role: bus.Writer, ExpiresAt: cmdtest.Time(cmdtest.Day), Afterwards: bus.Reader},
			}}, nil)
		},
		"user secrets": func(a *cmdutil.App) error {
			left := bus.Credentials{
				Tokens: []bus.LoginTokenInfo{{ID: "9f86d081884c7d65", Handle: "billing"}}, Keys: []bus.UserInfo{{Handle: "orders"}},
				Hooks: []bus.HookInfo{{Name: "ci", Room: "ops"}}, Issuers: []bus.IssuerName{"prod"}, UnmarkedUsers: []bus.Handle{"bob", "deploy-bot"},
			}
			undecided := bus.Credentials{Tokens: left.Tokens, Hooks: left.Hooks}
			departed := []bus.DepartedUser{{User: cmdtest.User("carl", bus.Admin, bus.Revoked), Left: left, Undecided: undecided}}
			defer adviseOnDeparted(a, departed)
			return printUserSecrets(a, departed)
		},
		"acl who-can": func(a *cmdutil.App) error {
			return printWhoCan(a, whoCanResult{Holders: []grantcheck.Holder{
				{Kind: "user", Name: "exporter", Tokens: 1, Verdict: grantcheck.Yes, How: "consuming from PAY/export"},
				{Kind: "invite", Name: "9f86d081884c7d65", Verdict: grantcheck.Possibly, How: "subscribing to pay.web-1, with the username web-1"},
			}})
		},
		"user list": func(a *cmdutil.App) error {
			return showUsers(a, []bus.UserInfo{ann, bob, cmdtest.User("contractor", bus.Member, bus.Suspended)})
		},
		"token list": func(a *cmdutil.App) error {
			token := bus.LoginTokenInfo{ID: "9f86d081884c7d65", Handle: "shop-mailer", Account: "shop", LastUsed: cmdtest.Time(-cmdtest.Day)}
			return showTokens(a, []listedToken{{token, new(2)}, {token, new(0)}, {token, nil}})
		},
		"account show, with owners": func(a *cmdutil.App) error {
			full := bus.AccountAccess{Account: "shop", Mode: bus.AccountFull}
			return showAccountUsers(a, []bus.GrantInfo{
				{Handle: "ann", Status: bus.Active, AccountAccess: bus.AccountAccess{AccountRights: bus.OwnerRights()}, GrantedBy: bus.SSOActor},
				{Handle: "bob", Status: bus.Active, AccountAccess: full, Delegated: true},
				{Handle: "shop-mailer", Status: bus.Active, AccountAccess: full, Delegated: true, Home: true, Default: true},
			})
		},
		"invite list": func(a *cmdutil.App) error {
			return showInvites(a, []bus.InviteInfo{
				{ID: "9f86d081884c7d65", Status: bus.InviteOpen, Role: bus.Member, Handle: "cat", ExpiresAt: *cmdtest.Time(cmdtest.Day), Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}},
				{ID: "60303ae22b998861", Status: bus.InviteUsed, Role: bus.Member, UsedBy: &bob.SignPub},
			}, map[bus.UserKey]bus.Handle{bob.SignPub: "bob"})
		},
		"audit list": func(a *cmdutil.App) error {
			record := func(kind bus.AuditKind, request, action, result, detail string) bus.AuditRecord {
				return bus.AuditRecord{
					At: cmdtest.Now, Kind: kind, Request: request,
					Action: action, Result: result, Actor: "ann", User: "bob", Detail: detail,
				}
			}
			return showAudit(a, []bus.AuditRecord{
				record(bus.AuditAttempt, "1", "user.suspend", "", ""), record(bus.AuditOutcome, "1", "user.suspend", "ok", ""),
				record(bus.AuditConnect, "", "connect", "deny", "suspended"), record(bus.AuditAttempt, "2", "user.revoke", "", ""),
			}, func(name string) string { return name })
		},
		"profile list": func(a *cmdutil.App) error {
			return showProfiles(a,
				[]client.Profile{
					{Name: "ann", APIURLs: []string{"https://n1:8470", "https://n2:8470"}},
					{Name: "test", APIURLs: []string{"https://test:8470"}},
				}, "ann")
		},
	}
	cmdtest.CheckScreens(t, all)
}
