package main

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/cmd/roomcmd"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// completionTimeout is how long completion in a shell waits for names, even if the cluster
// does not answer. Only --timeout on the line changes that.
const completionTimeout = time.Second

// completeNames returns shell completions for one argument of command. placeholder is the argument's name in the usage
// line, such as ROOM or USER, and before holds the preceding arguments. It may omit names that don't begin with partial.
// On error it returns no names, because a shell cannot display the error.
func completeNames(ctx context.Context, a *cmdutil.App, command, placeholder, partial string, before []string) []string {
	timeout := completionTimeout
	if a.SettingSource("timeout") == "flag --timeout" {
		timeout = a.Timeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	room, _ := bus.ParseRoomID(strings.Join(before, " ")) // empty unless the only preceding argument is a room ID
	var query func(ctx context.Context, b cmdutil.Backend) ([]string, error)
	group, verb, _ := strings.Cut(strings.TrimPrefix(command, dialog.Program+" "), " ")

	// Some cases find the names themselves. The others set a query, which runs below.
	switch {
	case placeholder == "NODE":
		return nodeNames(ctx, a)
	case placeholder == "PROFILE", placeholder == "NAME" && group == "profile":
		profiles, _ := client.Profiles(a.Getenv)
		return collectNames(profiles, func(p client.Profile) (string, bool) { return p.Name, true })
	case placeholder == "ALERT" && len(before) > 0:
		return alertNames(ctx, a, before[0])
	case placeholder == "NAME" && room != "" && group == "queue" && verb != "create":
		return queueNames(ctx, a, room)
	case placeholder == "NAME" && room != "" && group == "consumer":
		return consumerNames(ctx, a, room)
	case placeholder == "ACCOUNT":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) {
			list, err := b.AppAccounts(ctx, bus.AppAccountQuery{SkipUsage: true})
			return collectNames(list.Accounts, func(x bus.AppAccountInfo) (bus.AppAccount, bool) { return x.Name, true }), err
		}
	case placeholder == "ISSUER" && verb != "add":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) {
			if me, _ := b.Me(ctx); !a.Settings.Direct && !me.Role.MayInspect() { // the audit log would record a denial
				return nil, nil
			}
			issuers, err := b.Issuers(ctx)
			return collectNames(issuers, func(i bus.IssuerInfo) (bus.IssuerName, bool) { return i.Name, true }), err
		}
	case placeholder == "NAME" && group == "workload" && verb != "create" && len(before) > 0:
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) {
			return workloadNames(ctx, a, b, before[0])
		}
	case placeholder == "ID" && group == "invite":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) { return inviteIDs(ctx, a, b, verb) }
	case placeholder == "ID" && group == "token":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) { return tokenIDs(ctx, a, b, partial) }
	case placeholder == "ROOM":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) {
			rooms, _, err := roomcmd.VisibleRooms(ctx, a, b)
			return collectNames(rooms, func(r bus.RoomInfo) (bus.RoomID, bool) { return r.Room, r.Status == bus.RoomActive }), err
		}
	case placeholder == "USER":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) {
			return userNames(ctx, a, b, room, partial)
		}
	case placeholder == "NAME" && room != "" && group == "hook" && verb != "create":
		query = func(ctx context.Context, b cmdutil.Backend) ([]string, error) {
			hooks, err := b.Hooks(ctx, bus.HookQuery{Room: room})
			return collectNames(hooks, func(h bus.HookInfo) (bus.HookName, bool) { return h.Name, true }), err
		}
	default:
		return nil
	}

	names, _ := cmdutil.QueryBackend(ctx, a, query)
	return names
}

// userNames returns usernames for shell completion: all unrevoked users who begin with prefix for an admin. Anyone else
// gets the members of room or, without a room, the users of their own accounts. If they listed all users, the audit log
// would record a denial.
func userNames(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, room bus.RoomID, prefix string) (names []string, err error) {
	me, _ := b.Me(ctx)
	if a.Settings.Direct || me.Role.MayInspect() {
		users, err := b.AllUsers(ctx, bus.UserQuery{Prefix: prefix})
		return collectNames(users, func(u bus.UserInfo) (bus.Handle, bool) { return u.Handle, u.Status != bus.Revoked }), err
	}

	if room != "" && !slices.Contains(me.OwnedAccounts, bus.AppAccount(room)) { // an account's name is a valid room ID too
		members, err := b.Members(ctx, room, false /* include former members */)
		return collectNames(members, func(m bus.MemberInfo) (bus.Handle, bool) { return m.Handle, true }), err
	}
	return namesInAccounts(me.OwnedAccounts, func(account bus.AppAccount) ([]string, error) {
		grants, err := b.Grants(ctx, bus.GrantQuery{Account: account})
		return collectNames(grants, func(g bus.GrantInfo) (bus.Handle, bool) { return g.Handle, true }), err
	})
}

// tokenIDs returns the IDs that begin with prefix, of the working tokens that the caller manages.
func tokenIDs(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, prefix string) ([]string, error) {
	accounts := []bus.AppAccount{""} // the caller's own tokens, or everyone's for an admin
	if me, _ := b.Me(ctx); !a.Settings.Direct && !me.Role.MayInspect() {
		accounts = append(accounts, me.OwnedAccounts...)
	}
	return namesInAccounts(accounts, func(account bus.AppAccount) ([]string, error) {
		tokens, err := b.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account, ID: prefix})
		return collectNames(tokens, func(t bus.LoginTokenInfo) (string, bool) { return t.ID, t.Ended == "" }), err
	})
}

// workloadNames returns the names of a user's workload logins, as far as the caller manages them.
func workloadNames(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string) ([]string, error) {
	accounts := []bus.AppAccount{""} // all of them
	if me, _ := b.Me(ctx); !a.Settings.Direct && !me.Role.MayInspect() && user != string(me.Handle) {
		accounts = me.OwnedAccounts
	}
	return namesInAccounts(accounts, func(account bus.AppAccount) ([]string, error) {
		logins, err := b.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: account, User: user})
		return collectNames(logins, func(w bus.WorkloadInfo) (string, bool) { return w.Name, true }), err
	})
}

// namesInAccounts returns the names that namesIn finds in any of the accounts, sorted and once each.
func namesInAccounts(accounts []bus.AppAccount, namesIn func(bus.AppAccount) ([]string, error)) (all []string, _ error) {
	for _, account := range accounts {
		names, err := namesIn(account)
		if err != nil {
			return nil, err
		}
		all = append(all, names...)
	}
	slices.Sort(all)
	return slices.Compact(all), nil
}

// inviteIDs returns the IDs of the invites that the `invite` subcommand verb can act on, for shell completion.
func inviteIDs(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, verb string) ([]string, error) {
	if me, _ := b.Me(ctx); !a.Settings.Direct && !me.Role.MayInspect() { // only admins and auditors may list invites; for others, the audit log would record a denial
		return nil, nil
	}

	invites, err := b.Invites(ctx)
	return collectNames(invites, func(i bus.InviteInfo) (string, bool) {
		mayWithdraw := verb == "withdraw" && i.Status == bus.InviteOpen
		return i.ID, verb == "show" || i.Reusable != nil || mayWithdraw // a reusable invite suits every subcommand
	}), err
}

// withOwnRoom calls do if room is durable and the user is a member, so that a mistyped name leaves no denial in the
// audit log. It ignores errors, because shell completion can't display them.
func withOwnRoom(ctx context.Context, a *cmdutil.App, room bus.RoomID, do func(*messaging.Session, bus.RoomGrant) error) {
	_ = roomcmd.WithMessagingSession(a, func(session *messaging.Session) error {
		me, err := session.API.Me(ctx)
		if i := slices.IndexFunc(me.Rooms, func(g bus.RoomGrant) bool { return g.Room == room && g.Durable }); i >= 0 {
			return do(session, me.Rooms[i])
		}
		return err
	})
}

func queueNames(ctx context.Context, a *cmdutil.App, room bus.RoomID) (names []string) {
	withOwnRoom(ctx, a, room, func(session *messaging.Session, _ bus.RoomGrant) error {
		return session.WatchQueues(ctx, room, func(all []client.QueueInfo) error {
			names = collectNames(all, func(q client.QueueInfo) (string, bool) { return q.Name, true })
			return nil
		})
	})
	return names
}

// consumerNames returns the names of the consumers that members have created in a room, for shell completion. Only the
// room's owners may list them.
func consumerNames(ctx context.Context, a *cmdutil.App, room bus.RoomID) (names []string) {
	withOwnRoom(ctx, a, room, func(session *messaging.Session, g bus.RoomGrant) error {
		if g.Role != bus.Owner {
			return nil
		}
		all, err := session.API.Consumers(ctx, room)
		names = collectNames(all, func(c bus.ConsumerInfo) (string, bool) { return c.Name, c.NKey != "" }) // a shared consumer, such as a queue, has no user key
		return err
	})
	return names
}

// plainNamePattern matches the names that a shell can insert unquoted. The names of a room's alerts need this check, because
// any writer of the room can choose them.
var plainNamePattern = regexp.MustCompile(`^\w[\w.-]*$`)

// alertNames returns the names of a room's open alerts, or their IDs where a name needs quotes.
func alertNames(ctx context.Context, a *cmdutil.App, room string) (names []string) {
	withOwnRoom(ctx, a, bus.RoomID(room), func(session *messaging.Session, g bus.RoomGrant) error {
		open, err := session.ListAlerts(ctx, []bus.RoomID{g.Room}, func() time.Time { return cmdutil.ClusterNow(a) })
		names = collectNames(open[g.Room], func(alert alerts.Alert) (string, bool) {
			if plainNamePattern.MatchString(alert.Name) {
				return alert.Name, true
			}
			return alert.ID(), true
		})
		return err
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// nodeNames returns node names for completion. It prefers the inventory (nodes.env), because nodes are mostly named
// when they are down or not yet installed. Without an inventory it queries the cluster, which requires an admin or
// auditor.
func nodeNames(ctx context.Context, a *cmdutil.App) []string {
	files := target.Files{Inventory: a.Getenv("UNIBUS_INVENTORY")}
	if c, err := target.Resolve(&a.Console, a.TargetSettings(), target.Request{Files: files}); err == nil && c.Parsed != nil {
		return collectNames(c.Parsed.Nodes, func(n inventory.Node) (string, bool) { return n.Name, true })
	}

	api, err := a.OpenAPI()
	if err != nil {
		return nil
	}
	defer api.Close()
	if me, _ := api.Me(ctx); !me.Role.MayInspect() {
		return nil
	}
	clusterReport, _ := api.Cluster(ctx)
	return collectNames(clusterReport.Nodes, func(n bus.ClusterNode) (string, bool) { return n.Node, true })
}

// collectNames returns the names of the list items for which name returns true.
func collectNames[T any, Name ~string](list []T, name func(T) (Name, bool)) (names []string) {
	for _, x := range list {
		if n, include := name(x); include {
			names = append(names, string(n))
		}
	}
	return names
}
