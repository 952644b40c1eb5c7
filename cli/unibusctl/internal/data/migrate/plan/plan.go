// Package plan translates an existing NATS installation into unibus accounts and users, and writes the files needed to
// create them.
//
// A migrated user never gains permissions. Where unibus can express the old permissions exactly, the user keeps them.
// Otherwise, the user gets narrower ones. The plan reports every such difference, and everything that can't be
// migrated, as a [Finding].
//
// The same input always produces the same plan, apart from one ID that is generated the first time an installation is
// planned.
package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Plan describes how an existing NATS installation will be set up in unibus.
type Plan struct {
	Accounts       []*Account      `json:"accounts" doc:"The accounts to create."`
	Programs       []*Program      `json:"programs" doc:"The applications to migrate."`
	Shares         []bus.AppShare  `json:"shares" doc:"The exports between the accounts."`
	ServerSettings []ServerSetting `json:"server_settings" doc:"The nats-server settings that the plan calls for."`
	Findings       []Finding       `json:"findings" doc:"What will be different in unibus. Findings don't affect the exit code."`

	// Replaced lists the old server settings that unibus replaces with its own, without affecting any application.
	Replaced []string `json:"replaced_settings" doc:"Old server settings that unibus replaces without affecting applications."`
	// OldVersion is the version of the old server, if one was queried for its streams and connections.
	OldVersion string `json:"old_version,omitempty" doc:"Your old server's version, if the command contacted it."`

	installations map[string]accessfile.Installation // the "installations" section of the access file
}

// Account is an application account.
type Account struct {
	Name    bus.AppAccount       `json:"name"`
	OldName string               `json:"old_name"`
	Limits  bus.AppAccountLimits `json:"limits"`
	Usage   *Usage               `json:"usage" doc:"The account's usage on the old cluster, if its streams were read."`

	old                *oldconf.Account
	programs           []*Program
	streams            []oldcluster.Stream
	connections        []oldcluster.Connection
	hasReadConnections bool // whether its connections were read from the old cluster
}

// Usage is what an account has in the old cluster.
type Usage struct {
	Streams     int   `json:"streams"`
	Bytes       int64 `json:"bytes"` // of one replica
	Connections int   `json:"connections"`
}

// Program is an application's user in the old cluster, which becomes a machine user in unibus.
type Program struct {
	Handle    bus.Handle        `json:"handle"`
	Account   bus.AppAccount    `json:"app_account"`
	OldName   string            `json:"old_name,omitempty"`
	OldLogin  oldconf.Login     `json:"old_login" doc:"The application's login method on the old cluster."`
	NKey      string            `json:"nkey,omitempty" doc:"Its public key, if it keeps using an nkey. Otherwise, it gets a login token."`
	Rights    bus.AccountRights `json:"rights"`
	ExpiresAt *time.Time        `json:"expires_at,omitempty"`
	UsesProxy bool              `json:"proxy" doc:"True if it will connect through the unibus proxy."`

	old oldconf.User
}

// ServerSetting is a line for nats.conf.
type ServerSetting struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Why   string `json:"why"`
}

// Kind classifies a finding by its effect.
type Kind string

// The kinds of findings, ordered by how much harm they do.
const (
	CannotMove     Kind = "cannot_move"
	MoreRights     Kind = "more_rights"
	Change         Kind = "change" // it is migrated, but applications will notice
	FewerRights    Kind = "fewer_rights"
	UnknownSetting Kind = "unknown_setting"
	Note           Kind = "note"
)

var kinds = []Kind{CannotMove, MoreRights, Change, FewerRights, UnknownSetting, Note}

// Finding is a difference between the old installation and the plan.
type Finding struct {
	Kind    Kind     `json:"kind" doc:"One of cannot_move, more_rights, change, fewer_rights, unknown_setting and note."`
	What    string   `json:"what"`
	At      []string `json:"at,omitempty" doc:"The places in your old configuration that the finding concerns."`
	Who     []string `json:"who,omitempty" doc:"The affected applications and streams."`
	Instead string   `json:"instead,omitempty" doc:"What you can do about it."`
	Leaf    string   `json:"with_leaf_node,omitempty" doc:"How a leaf node would help, if it would."`

	// Subjects are patterns for the subjects on which Who will be treated differently, if that is the difference.
	Subjects []string `json:"subjects,omitempty" doc:"The affected subjects."`
}

// Options holds the operator's choices for a plan.
type Options struct {
	// Names maps the old names or public keys of accounts and users to their new names. A user's key may be
	// ACCOUNT/USER.
	Names map[string]string
	// Merges names the accounts, by their new names, that may already be in use by others.
	Merges []bus.AppAccount
	// Usage holds the streams and connections that each login to the old cluster could see.
	Usage []oldcluster.Usage
	// Dir is the directory for the plan's files, or "" if they won't be written. If it has an earlier plan for the same
	// installation, the new plan continues that one.
	Dir string
}

// planner holds the state that Make needs while it builds a Plan.
type planner struct {
	Plan
	old          *oldconf.Installation
	opts         Options
	usedNames    map[string]bool   // the keys of opts.Names that matched an account or user
	widened      map[string]string // see widen
	findingIndex map[[2]string]int // the index of each finding, by What and Instead
}

// Make plans the migration of an existing NATS installation to unibus. It fails if the options are invalid or the
// installation can't be migrated at all. Lesser problems are reported as findings in the plan.
func Make(old *oldconf.Installation, o Options) (*Plan, error) {
	p := &planner{old: old, opts: o, usedNames: map[string]bool{}, widened: map[string]string{}, findingIndex: map[[2]string]int{}}

	// Use empty slices, so that the JSON output has [] instead of null.
	p.Plan = Plan{Programs: []*Program{}, Shares: []bus.AppShare{}, ServerSettings: []ServerSetting{}, Findings: []Finding{}, Replaced: []string{}}

	for _, step := range []func() error{p.checkSize, p.planAccounts, p.applyUsage, p.planPrograms, p.checkNamesUsed, p.planInstallation} {
		if err := step(); err != nil {
			return nil, err
		}
	}

	for _, a := range p.Accounts {
		p.planConnections(a)
		p.planLimits(a)
		p.planOrigins(a)
		p.planShares(a)
		p.reportMappings(a)
		p.reportStreamChanges(a)
	}

	p.reportIndirectShares()
	p.reportUnusedExports()
	p.reportSettings()
	p.planServerSettings()
	p.reportSessionRules()
	for _, a := range p.Accounts {
		p.reportSingleReplicaCost(a)
		p.reportProxyLimits(a)
	}
	p.reportLeafAccess()

	// Merging findings can repeat list entries. Remove the repeats, and put the most harmful findings first.
	for i := range p.Findings {
		f := &p.Findings[i]
		f.At = withoutRepeats(f.At)
		f.Who = withoutRepeats(f.Who)
		f.Subjects = withoutRepeats(f.Subjects)
	}
	slices.SortStableFunc(p.Findings, func(a, b Finding) int { return cmp.Compare(slices.Index(kinds, a.Kind), slices.Index(kinds, b.Kind)) })
	return &p.Plan, nil
}

// planAccounts adds each old account except the system account to the plan, and chooses its name in unibus.
func (p *planner) planAccounts() error {
	var nameRequests []nameRequest
	for _, old := range p.old.Accounts {
		if old.IsSystem {
			p.reportSystemUsers(old)
			continue
		}
		p.Accounts = append(p.Accounts, &Account{OldName: old.Name, old: old})
		nameRequests = append(nameRequests, p.accountNameRequest(old))
	}

	switch {
	case len(p.Accounts) == 0:
		return bus.E(bus.Invalid, "there is nothing to migrate: the installation has no account besides the system account").
			WithHint("add the files or the directory with the other accounts")
	case len(p.Accounts) > inventory.MaxAccounts:
		return bus.E(bus.Invalid, "the installation has %d accounts, but a unibus cluster supports at most %d",
			len(p.Accounts), inventory.MaxAccounts).
			WithHint("split the accounts across several clusters, and make a plan for each")
	}

	// The callback says whether a name is allowed. No account names are reserved.
	names, err := assignNames(nameRequests, func(string) bool { return true })
	for i, name := range names {
		p.Accounts[i].Name = bus.AppAccount(name)
	}
	return err
}

// reportSystemUsers adds a finding that the users of the old system account can't be migrated, if it has any.
func (p *planner) reportSystemUsers(old *oldconf.Account) {
	if len(old.Users) == 0 {
		return
	}

	var users []string
	for _, u := range old.Users {
		users = append(users, describeOldUser(u))
	}
	p.addFinding(Finding{
		Kind: CannotMove, At: []string{old.At}, Who: users,
		What:    fmt.Sprintf("The users of the system account %s do not move: no user of unibus can reach that account.", old.Name),
		Instead: "Operators have a key for it: unibusctl help monitoring",
	})
}

// account returns the planned account for the old account with this ID, or nil if that account isn't migrated.
func (p *planner) account(id string) *Account {
	if i := slices.IndexFunc(p.Accounts, func(a *Account) bool { return a.old.ID == id }); i >= 0 {
		return p.Accounts[i]
	}
	return nil
}

func (p *planner) accountNames() (names []bus.AppAccount) {
	for _, a := range p.Accounts {
		names = append(names, a.Name)
	}
	return names
}

// addFinding adds f to the plan. If a finding with the same description and advice exists, f's locations, users and
// subjects are merged into that one instead.
func (p *planner) addFinding(f Finding) {
	f.At = slices.DeleteFunc(f.At, func(at string) bool { return at == "" })

	key := [2]string{f.What, f.Instead}
	i, exists := p.findingIndex[key]
	if !exists {
		p.findingIndex[key] = len(p.Findings)
		p.Findings = append(p.Findings, f)
		return
	}

	existing := &p.Findings[i]
	existing.At = append(existing.At, f.At...)
	existing.Who = append(existing.Who, f.Who...)
	existing.Subjects = append(existing.Subjects, f.Subjects...)
}

// withoutRepeats returns list without duplicates, in the order of first appearance.
func withoutRepeats(list []string) (distinct []string) {
	isSeen := map[string]bool{}
	for _, item := range list {
		if !isSeen[item] {
			isSeen[item] = true
			distinct = append(distinct, item)
		}
	}
	return distinct
}

// usernamesWhere returns the new usernames of the account's applications for which keep returns true.
func (a *Account) usernamesWhere(keep func(*Program) bool) (usernames []string) {
	for _, program := range a.programs {
		if keep(program) {
			usernames = append(usernames, string(program.Handle))
		}
	}
	return usernames
}

func anyProgram(*Program) bool { return true }
