package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

// applyUsage assigns the streams and connections that were read from the old cluster to the planned accounts. It adds
// findings for the accounts whose streams weren't read.
func (p *planner) applyUsage() error {
	for _, usage := range p.opts.Usage {
		p.OldVersion = usage.Version

		// A system account login sees all accounts. Any other login sees only its own.
		visibleAccounts := p.Accounts
		if !usage.IsSystem {
			loginAccount := p.accountOfLogin(usage)
			if loginAccount == nil {
				return bus.E(bus.Invalid, "a login given with --from doesn't belong to any account in these files").
					WithHint("check that the files and --from refer to the same cluster")
			}
			visibleAccounts = []*Account{loginAccount}
		}

		for _, a := range visibleAccounts {
			a.applyUsage(usage)
		}
		p.reportUsageGaps(usage, visibleAccounts)
	}

	var unread []string
	for _, a := range p.Accounts {
		if a.Usage == nil {
			unread = append(unread, string(a.Name))
		} else {
			a.Usage.Connections = len(a.connections)
		}
	}

	if len(unread) > 0 {
		p.addFinding(Finding{
			Kind: Note, What: "The streams of " + strings.Join(unread, ", ") + " were not read, so the limits may be too low for them.",
			Instead: "Add --from with a login of the system account, or one for each account.",
		})
		p.addFinding(Finding{
			Kind: Change, What: "Each copied stream gets three replicas. " + replicasEffect +
				" A mirror or source of a stream in another account gets no share, and so no new messages.",
			Instead: "With --from, the plan lists those streams and writes those shares.",
		})
	}
	return nil
}

// accountOfLogin returns the planned account that a login to the old cluster belongs to, or nil if that can't be
// determined. u is what was read with that login.
func (p *planner) accountOfLogin(u oldcluster.Usage) *Account {
	if u.Account != "" {
		return p.account(u.Account)
	}

	// The servers didn't report the account, so look for the login's user.
	for _, a := range p.Accounts {
		if slices.ContainsFunc(a.old.Users, func(old oldconf.User) bool { return isUser(old, u.User) }) {
			return a
		}
	}
	if len(p.Accounts) == 1 {
		return p.Accounts[0]
	}
	return nil
}

func isUser(u oldconf.User, nameOrKey string) bool {
	return nameOrKey != "" && nameOrKey == cmp.Or(u.NKey, u.Name)
}

// applyUsage stores the account's own streams and connections from u, skipping whichever of the two couldn't be read.
func (a *Account) applyUsage(u oldcluster.Usage) {
	if u.StreamsErr == nil {
		// A system account login sees all accounts, so keep only this one's. Any other login sees only its own.
		a.streams = slices.DeleteFunc(slices.Clone(u.Streams), func(s oldcluster.Stream) bool { return u.IsSystem && s.Account != a.old.ID })
		slices.SortFunc(a.streams, func(x, y oldcluster.Stream) int { return cmp.Compare(x.Config.Name, y.Config.Name) })
		a.Usage = &Usage{Streams: len(a.streams)}
		for _, s := range a.streams {
			a.Usage.Bytes += int64(s.State.Bytes)
		}
	}

	if u.ConnectionsErr == nil {
		a.hasReadConnections = true
		a.connections = slices.DeleteFunc(slices.Clone(u.Connections), func(c oldcluster.Connection) bool { return u.IsSystem && c.Account != a.old.ID })
	}
}

// reportUsageGaps adds findings for what a login to the old cluster couldn't read, and for accounts that are in use
// there but missing from the old files.
func (p *planner) reportUsageGaps(u oldcluster.Usage, visibleAccounts []*Account) {
	if err := cmp.Or(u.StreamsErr, u.ConnectionsErr); err != nil {
		p.addFinding(Finding{Kind: Note, What: fmt.Sprintf("The login to %s sees only a part of the usage: %v.", visibleAccounts[0].OldName, err)})
	}

	var accountIDs []string
	for _, s := range u.Streams {
		accountIDs = append(accountIDs, s.Account)
	}
	for _, c := range u.Connections {
		accountIDs = append(accountIDs, c.Account)
	}
	slices.Sort(accountIDs)

	for _, id := range slices.Compact(accountIDs) {
		if u.IsSystem && id != "$SYS" && p.old.Account(id) == nil {
			p.addFinding(Finding{
				Kind: CannotMove, What: fmt.Sprintf("The old cluster has streams or connections in account %s, which these files lack.", id),
				Instead: "Plan with the files that the servers run with.",
			})
		}
	}
}

// connectionsOf returns an old user's current connections. A user without a name or key is the only user of the
// account, and so has all of them.
func (a *Account) connectionsOf(u oldconf.User) []oldcluster.Connection {
	return slices.DeleteFunc(slices.Clone(a.connections), func(c oldcluster.Connection) bool {
		return u.Name+u.NKey != "" && !isUser(u, c.User)
	})
}

// describeConnectionsOfKind says who is connected to the old cluster in one way, such as "mqtt" or "Leafnode", for
// display in the plan. For each account with such connections, it lists the usernames and then a count. For example:
// "sensor", "meter", "3 connections to shop now".
func (p *planner) describeConnectionsOfKind(kind string) (who []string) {
	// The server reports a leaf node in Kind, and MQTT or WebSocket in Type.
	isOfKind := func(conn oldcluster.Connection) bool { return conn.Kind == kind || conn.Type == kind }

	for _, a := range p.Accounts {
		// Count the account's connections of this kind, by deleting all others from a copy of the list.
		if count := len(slices.DeleteFunc(slices.Clone(a.connections), func(c oldcluster.Connection) bool { return !isOfKind(c) })); count > 0 {
			// List the applications whose user in the old cluster has at least one of them.
			who = append(who, a.usernamesWhere(func(program *Program) bool { return slices.ContainsFunc(a.connectionsOf(program.old), isOfKind) })...)
			who = append(who, fmt.Sprintf("%s to %s now", wording.Pluralize(count, "connection"), a.Name))
		}
	}
	return who
}

const replicasEffect = "A program that creates it with its old number of replicas fails with \"name already in use\", " +
	"and one that updates it changes the number back."

// reportStreamChanges adds findings for the settings of the account's streams that will change or be dropped in unibus.
func (p *planner) reportStreamChanges(a *Account) {
	for _, s := range a.streams {
		who := []string{a.streamLabel(s)}
		switch oldReplicas := max(s.Config.Replicas, 1); {
		case oldReplicas < clusterReplicas:
			p.addFinding(Finding{
				Kind: Change, Who: who, What: fmt.Sprintf("A stream with %s gets three. %s", wording.Pluralize(oldReplicas, "replica"), replicasEffect),
				Instead: "Let the program ask for three. Or copy with --keep-replicas NAME: the loss of one node can then stop the stream.",
			})
		case oldReplicas > clusterReplicas:
			p.addFinding(Finding{
				Kind: CannotMove, Who: who, What: fmt.Sprintf("A stream with %d replicas gets three, because unibus has three nodes.", oldReplicas),
				Instead: "If a program creates or updates the stream, let it ask for three.",
			})
		}

		if s.Config.PersistMode == "async" {
			p.addFinding(Finding{
				Kind: Change, Who: who, What: "A stream with three replicas cannot have persist_mode async, and so stores more slowly.",
				Instead: "The copy drops it, except with --keep-replicas. If a program creates or updates the stream, remove it there too.",
			})
		}

		if applimit.FitsNoAccount(s.Config.MaxConsumers) {
			p.addFinding(Finding{
				Kind: Change, Who: who, What: fmt.Sprintf("A stream cannot have a max_consumers above %d. The account's limit applies instead.", applimit.MaxCount),
				Instead: "The copy drops it. If a program creates or updates the stream, remove it there too.",
			})
		}

		if s.Config.IsPlaced() {
			p.addFinding(Finding{
				Kind: CannotMove, Who: who, What: "A stream's placement does not move: the nodes have no tags, and their cluster has another name.",
				Instead: "The copy drops it. If a program creates or updates the stream, remove it there too.",
			})
		}
	}
}

func (a *Account) streamLabel(s oldcluster.Stream) string {
	return "stream " + string(a.Name) + "/" + s.Config.Name
}
