package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// planPrograms makes a machine of each user who can move.
func (p *planner) planPrograms() error {
	var wishes []nameWish
	var programs []*Program
	var accounts []*Account
	for _, a := range p.Accounts {
		for _, u := range a.old.Users {
			if p.canMove(a, u) {
				wishes = append(wishes, p.userWish(a, u))
				programs = append(programs, &Program{Account: a.Name, OldName: u.Name, OldLogin: u.Login, ExpiresAt: u.ExpiresAt, old: u})
				accounts = append(accounts, a)
			}
		}
	}
	names, err := assignNames(wishes, isFreeHandle)
	if err != nil {
		return err
	}
	usedKeys := map[string]bool{}
	for i, program := range programs {
		program.Handle = bus.Handle(names[i])
		if p.planRights(accounts[i], program) {
			p.planLogin(accounts[i], program, usedKeys)
			accounts[i].programs = append(accounts[i].programs, program)
		}
	}
	for _, a := range p.Accounts {
		slices.SortFunc(a.programs, func(x, y *Program) int { return cmp.Compare(x.Handle, y.Handle) })
		p.Programs = append(p.Programs, a.programs...)
		p.explainMissingUsers(a)
	}
	return nil
}

// canMove reports whether the old servers admit a user in a way that unibus has too.
func (p *planner) canMove(a *Account, u oldconf.User) bool {
	f := Finding{At: []string{u.At}, Who: []string{a.OldName + "/" + describeOldUser(u)}}
	isClient := len(u.ConnectionTypes) == 0 || slices.Contains(u.ConnectionTypes, "STANDARD") || slices.Contains(u.ConnectionTypes, "WEBSOCKET")
	switch {
	case u.RejectReason != "":
		f.Kind = Note
		f.What = "A user is left out, because the old servers refuse them too: " + u.RejectReason + "."
	case !isClient:
		f.Kind = CannotMove
		f.What = "A user who may connect only as " + strings.Join(u.ConnectionTypes, " or ") + " is left out: unibus takes only NATS clients."
		f.Instead = "Keep the old cluster for them, or run a relay that is a client of unibus."
		f.Leaf = leafForConnectionTypes(u.ConnectionTypes)
	default:
		return true
	}
	p.addFinding(f)
	return false
}

// planLogin lets a program keep its key if it logs in with that key today. unibus checks only the key of a creds file, and so
// cannot tell a revoked file from its successor.
func (p *planner) planLogin(a *Account, program *Program, usedKeys map[string]bool) {
	u := program.old
	about := func(kind Kind, what, instead string) {
		p.addFinding(Finding{Kind: kind, What: what, Instead: instead, At: []string{u.At}, Who: []string{string(program.Handle)}})
	}
	if u.Login == oldconf.LoginNKey || u.Login == oldconf.LoginCreds {
		key, err := bus.ParseUserKey(u.NKey)
		switch {
		case p.old.RevokedKeys[u.NKey]:
			about(CannotMove, "A key that a revoked creds file has too cannot be kept: that file would work again.", "The program gets a login token.")
		case err == nil && bus.CheckUserKey(key) == nil && !usedKeys[u.NKey]:
			program.NKey = u.NKey
			usedKeys[u.NKey] = true
		default:
			about(CannotMove, "A key that another user has too, or that is no valid key, cannot be kept.", "The program gets a login token.")
		}
	}
	if u.Login == oldconf.LoginCreds && program.NKey != "" {
		const instead = "If somebody else may hold such a file, write generate_key: true in place of the key in access.yaml."
		if a.old.HasRevokedAll {
			about(MoreRights, "Account "+a.OldName+" has revoked all earlier creds files. One with a key that is kept works again.", instead)
		} else {
			about(Note, "unibus checks only the key of a creds file. So each earlier file with that key works too, "+
				"even if it has expired or its signing key was removed.", instead)
		}
	}
	limits := slices.Clone(u.Restrictions)
	hasBothWays := slices.Contains(u.ConnectionTypes, "STANDARD") && slices.Contains(u.ConnectionTypes, "WEBSOCKET")
	if len(u.ConnectionTypes) > 0 && !hasBothWays {
		limits = append(limits, "only as "+strings.Join(u.ConnectionTypes, " or "))
	}
	for _, limit := range limits {
		about(MoreRights, "A user who could connect "+limit+" has no such limit in unibus.", "If that is not acceptable, remove them from access.yaml.")
	}
}

// explainMissingUsers adds a finding if the files lack some of an account's programs, as when only the
// programs hold their JWTs.
func (p *planner) explainMissingUsers(a *Account) {
	const instead = "In operator mode, add nsc's directory or the creds files. Otherwise add these programs to access.yaml."
	unknown := slices.DeleteFunc(slices.Clone(a.connections), func(c oldcluster.Connection) bool {
		isTheirs := func(u oldconf.User) bool { return u.Name+u.NKey == "" || isUser(u, c.User) }
		return c.Kind == "Leafnode" || slices.ContainsFunc(a.old.Users, isTheirs)
	})
	switch {
	case len(unknown) > 0:
		var names []string
		for _, c := range unknown {
			names = append(names, "connection "+cmp.Or(c.Name, "without a name"))
		}
		slices.Sort(names)
		p.addFinding(Finding{
			Kind: CannotMove, At: []string{a.old.At}, Who: names, Instead: instead,
			What: fmt.Sprintf("Account %s has %s of users that these files lack.", a.Name, term.Pluralize(len(unknown), "connection")),
		})
	case len(a.old.Users) == 0:
		kind := Note
		if isOperatorMode := p.old.ConfPath == ""; isOperatorMode { // it may have any number of users
			kind = CannotMove
		}
		p.addFinding(Finding{Kind: kind, At: []string{a.old.At}, What: fmt.Sprintf("These files have no user of account %s.", a.Name), Instead: instead})
	}
}
