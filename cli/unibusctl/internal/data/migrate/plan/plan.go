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
	"unibus.internal/cli/unibusctl/internal/access"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Plan is an installation as unibus will have it.
type Plan struct {
	Accounts       []*Account      `json:"accounts"`
	Programs       []*Program      `json:"programs"`
	Shares         []bus.AppShare  `json:"shares"`
	ServerSettings []ServerSetting `json:"server_settings"`
	Findings       []Finding       `json:"findings"`

	// Replaced names the settings of the old servers that unibus replaces with its own, without any program noticing.
	Replaced []string `json:"replaced_settings"`
	// OldVersion is the version of the old server that was asked for the usage, if any was.
	OldVersion string `json:"old_version,omitempty"`

	installations map[string]access.Installation // the section of the access file
}

// Account is an application account.
type Account struct {
	Name    bus.AppAccount       `json:"name"`
	OldName string               `json:"old_name"`
	Limits  bus.AppAccountLimits `json:"limits"`
	Usage   *Usage               `json:"usage"` // nil if its streams were not read

	old            *oldconf.Account
	programs       []*Program
	streams        []oldcluster.Stream
	connections    []oldcluster.Connection
	hasConnections bool // its connections were read from the old cluster
}

// Usage is what an account has in the old cluster.
type Usage struct {
	Streams     int   `json:"streams"`
	Bytes       int64 `json:"bytes"` // of one replica
	Connections int   `json:"connections"`
}

// Program is a user of the old cluster, who becomes a machine.
type Program struct {
	Handle    bus.Handle        `json:"handle"`
	Account   bus.AppAccount    `json:"app_account"`
	OldName   string            `json:"old_name,omitempty"`
	OldLogin  oldconf.Login     `json:"old_login"`
	NKey      string            `json:"nkey,omitempty"` // set if it keeps its key; otherwise it gets a login token
	Rights    bus.AccountRights `json:"rights"`
	ExpiresAt *time.Time        `json:"expires_at,omitempty"`
	UsesProxy bool              `json:"proxy"` // it gets a proxy of its own in place of new settings

	old oldconf.User
}

// ServerSetting is a line for nats.conf.
type ServerSetting struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Why   string `json:"why"`
}

// Kind says how a finding matters.
type Kind string

// The kinds of findings, ordered by how much harm they do.
const (
	CannotMove     Kind = "cannot_move"
	MoreRights     Kind = "more_rights"
	Change         Kind = "change" // it moves, and programs will notice
	FewerRights    Kind = "fewer_rights"
	UnknownSetting Kind = "unknown_setting"
	Note           Kind = "note"
)

var kinds = []Kind{CannotMove, MoreRights, Change, FewerRights, UnknownSetting, Note}

// Finding is a difference between the old installation and the plan.
type Finding struct {
	Kind    Kind     `json:"kind"`
	What    string   `json:"what"`
	At      []string `json:"at,omitempty"`             // places in the old files
	Who     []string `json:"who,omitempty"`            // handles of the programs that it concerns, and streams as "stream NAME"
	Instead string   `json:"instead,omitempty"`        // what to do
	Leaf    string   `json:"with_leaf_node,omitempty"` // how a leaf node helps, if one does

	// Subjects are patterns for the subjects on which Who will be treated differently, if that is the difference.
	Subjects []string `json:"subjects,omitempty"`
}

// Options are the choices of whoever plans.
type Options struct {
	// Names has the names that accounts and users get, by their old name or public key. A user's may be ACCOUNT/USER.
	Names map[string]string
	// Usage is what the logins to the old cluster have seen.
	Usage []oldcluster.Usage
	// Dir is where the files will be written, if they will. The plan continues an earlier one there for the same installation.
	Dir string
}

type planner struct {
	Plan
	old       *oldconf.Installation
	opts      Options
	usedNames map[string]bool   // the keys of opts.Names that have named something
	findingAt map[[2]string]int // the index of each finding, by What and Instead
}

// Make plans the move of an installation. An error is about the options, or says that nothing can move.
func Make(old *oldconf.Installation, o Options) (*Plan, error) {
	p := &planner{old: old, opts: o, usedNames: map[string]bool{}, findingAt: map[[2]string]int{}}
	p.Plan = Plan{Programs: []*Program{}, Shares: []bus.AppShare{}, ServerSettings: []ServerSetting{}, Findings: []Finding{}, Replaced: []string{}}
	for _, step := range []func() error{p.planAccounts, p.takeUsage, p.planPrograms, p.checkNamesUsed, p.planInstallation} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	for _, a := range p.Accounts {
		p.planConnections(a)
		p.planLimits(a)
		p.planOrigins(a)
		p.planShares(a)
		p.explainMappings(a)
		p.explainStreams(a)
	}
	p.explainIndirectShares()
	p.explainUnusedExports()
	p.explainSettings()
	p.planServerSettings()
	p.explainSessions()
	for _, a := range p.Accounts {
		p.explainOneReplica(a)
		p.explainProxyLimits(a)
	}
	p.explainLeaves()
	for i := range p.Findings {
		f := &p.Findings[i]
		f.At = withoutRepeats(f.At)
		f.Who = withoutRepeats(f.Who)
		f.Subjects = withoutRepeats(f.Subjects)
	}
	slices.SortStableFunc(p.Findings, func(a, b Finding) int { return cmp.Compare(slices.Index(kinds, a.Kind), slices.Index(kinds, b.Kind)) })
	return &p.Plan, nil
}

func (p *planner) planAccounts() error {
	var wishes []nameWish
	for _, old := range p.old.Accounts {
		if old.IsSystem {
			p.explainSystemAccount(old)
			continue
		}
		p.Accounts = append(p.Accounts, &Account{OldName: old.Name, old: old})
		wishes = append(wishes, p.accountWish(old))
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
	names, err := assignNames(wishes, func(string) bool { return true })
	for i, name := range names {
		p.Accounts[i].Name = bus.AppAccount(name)
	}
	return err
}

func (p *planner) explainSystemAccount(old *oldconf.Account) {
	if len(old.Users) == 0 {
		return
	}
	var users []string
	for _, u := range old.Users {
		users = append(users, describeOldUser(u))
	}
	p.add(Finding{
		Kind: CannotMove, At: []string{old.At}, Who: users,
		What:    fmt.Sprintf("The users of the system account %s do not move: no user of unibus can reach that account.", old.Name),
		Instead: "Operators have a key for it: unibusctl help monitoring",
	})
}

// account returns the account that the old cluster calls id, or nil if it does not move.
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

// add adds a finding, or joins it to one that says the same.
func (p *planner) add(f Finding) {
	f.At = slices.DeleteFunc(f.At, func(at string) bool { return at == "" })
	key := [2]string{f.What, f.Instead}
	i, exists := p.findingAt[key]
	if !exists {
		p.findingAt[key] = len(p.Findings)
		p.Findings = append(p.Findings, f)
		return
	}
	same := &p.Findings[i]
	same.At = append(same.At, f.At...)
	same.Who = append(same.Who, f.Who...)
	same.Subjects = append(same.Subjects, f.Subjects...)
}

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

// handles returns the handles of the account's programs for which keep is true.
func (a *Account) handles(keep func(*Program) bool) (handles []string) {
	for _, program := range a.programs {
		if keep(program) {
			handles = append(handles, string(program.Handle))
		}
	}
	return handles
}

func anyProgram(*Program) bool { return true }
