package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/wording"
)

// planPrograms turns each old user who can be migrated into a Program: a unibus machine user with a name, permissions
// and a login. It adds findings for the users who can't be migrated.
func (p *planner) planPrograms() error {
	// These three slices are parallel.
	var nameRequests []nameRequest
	var programs []*Program
	var accounts []*Account
	for _, a := range p.Accounts {
		for _, u := range a.old.Users {
			if p.checkMigratable(a, u) {
				nameRequests = append(nameRequests, p.userNameRequest(a, u))
				programs = append(programs, &Program{Account: a.Name, OldName: u.Name, OldLogin: u.Login, ExpiresAt: u.ExpiresAt, old: u})
				accounts = append(accounts, a)
			}
		}
	}

	names, err := assignNames(nameRequests, isFreeHandle)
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
		if err := p.checkUnfitSubjects(); err != nil {
			return err
		}
	}

	for _, a := range p.Accounts {
		slices.SortFunc(a.programs, func(x, y *Program) int { return cmp.Compare(x.Handle, y.Handle) })
		p.Programs = append(p.Programs, a.programs...)
		p.reportMissingUsers(a)
	}
	return nil
}

// checkMigratable reports whether a user can be migrated: the old servers accept the user, and over a type of
// connection that unibus supports. If not, it adds a finding that says why.
func (p *planner) checkMigratable(a *Account, u oldconf.User) bool {
	finding := Finding{At: []string{u.At}, Who: []string{a.OldName + "/" + describeOldUser(u)}}
	isClient := len(u.ConnectionTypes) == 0 || slices.Contains(u.ConnectionTypes, "STANDARD") || slices.Contains(u.ConnectionTypes, "WEBSOCKET")

	switch {
	case u.RejectReason != "":
		finding.Kind = Note
		finding.What = "A user is left out, because the old servers refuse them too: " + u.RejectReason + "."
	case !isClient:
		finding.Kind = CannotMove
		finding.What = "A user who may connect only as " + strings.Join(u.ConnectionTypes, " or ") + " is left out: unibus takes only NATS clients."
		finding.Instead = "Keep the old cluster for them, or run a relay that is a client of unibus."
		finding.Leaf = leafForConnectionTypes(u.ConnectionTypes)
	default:
		return true
	}

	p.addFinding(finding)
	return false
}

// planLogin sets program.NKey if the application can keep logging in with its current key. Otherwise, the application
// will get a login token. It also reports the login checks that unibus won't make. usedKeys holds the keys that other
// applications have kept, and is updated.
func (p *planner) planLogin(a *Account, program *Program, usedKeys map[string]bool) {
	user := program.old
	report := func(kind Kind, what, instead string) {
		p.addFinding(Finding{Kind: kind, What: what, Instead: instead, At: []string{user.At}, Who: []string{string(program.Handle)}})
	}

	// unibus checks only the key in a creds file, so it can't tell a revoked file from a newer one with the same key.
	if user.Login == oldconf.LoginNKey || user.Login == oldconf.LoginCreds {
		key, err := bus.ParseUserKey(user.NKey)
		switch {
		case p.old.RevokedKeys[user.NKey]:
			report(CannotMove, "A key that a revoked creds file has too cannot be kept: that file would work again.", "The program gets a login token.")
		case a.old.HasRevokedAll: // that revocation doesn't say which keys it concerns
			report(CannotMove, "Account "+a.OldName+" has revoked all earlier creds files, so its keys cannot be kept: those files would work again.",
				"The program gets a login token.")
		case err == nil && bus.CheckUserKey(key) == nil && !usedKeys[user.NKey]:
			program.NKey = user.NKey
			usedKeys[user.NKey] = true
		default:
			report(CannotMove, "A key that another user has too, or that is no valid key, cannot be kept.", "The program gets a login token.")
		}
	}

	if user.Login == oldconf.LoginCreds && program.NKey != "" {
		report(Note, "unibus checks only the key of a creds file. So each earlier file with that key works too, "+
			"even if it has expired or its signing key was removed.",
			"If somebody else may hold such a file, write generate_key: true in place of the key in access.yaml.")
	}

	// unibus has no equivalent of the old login restrictions.
	restrictions := slices.Clone(user.Restrictions)
	allowsTCPAndWebSocket := slices.Contains(user.ConnectionTypes, "STANDARD") && slices.Contains(user.ConnectionTypes, "WEBSOCKET")
	if len(user.ConnectionTypes) > 0 && !allowsTCPAndWebSocket {
		restrictions = append(restrictions, "only as "+strings.Join(user.ConnectionTypes, " or "))
	}
	for _, restriction := range restrictions {
		report(MoreRights, "A user who could connect "+restriction+" has no such limit in unibus.", "If that is not acceptable, remove them from access.yaml.")
	}
}

// reportMissingUsers adds a finding if the old files seem to lack some of the account's users: either it has
// connections from unknown users, or no users at all. That happens when only the applications have their JWTs.
func (p *planner) reportMissingUsers(a *Account) {
	const advice = "In operator mode, add nsc's directory or the creds files. Otherwise add these programs to access.yaml."
	unknownConns := slices.DeleteFunc(slices.Clone(a.connections), func(c oldcluster.Connection) bool {
		// A user without a name or key (a token, or no login) may own any connection.
		ownsConnection := func(u oldconf.User) bool { return u.Name+u.NKey == "" || isUser(u, c.User) }
		return c.Kind == "Leafnode" || slices.ContainsFunc(a.old.Users, ownsConnection)
	})

	switch {
	case len(unknownConns) > 0:
		var names []string
		for _, c := range unknownConns {
			names = append(names, "connection "+cmp.Or(c.Name, "without a name"))
		}
		slices.Sort(names)
		p.addFinding(Finding{
			Kind: CannotMove, At: []string{a.old.At}, Who: names, Instead: advice,
			What: fmt.Sprintf("Account %s has %s of users that these files lack.", a.Name, wording.Pluralize(len(unknownConns), "connection")),
		})
	case len(a.old.Users) == 0:
		kind := Note
		if isOperatorMode := p.old.ConfPath == ""; isOperatorMode { // the account may have any number of users whose JWTs weren't passed
			kind = CannotMove
		}
		p.addFinding(Finding{Kind: kind, At: []string{a.old.At}, What: fmt.Sprintf("These files have no user of account %s.", a.Name), Instead: advice})
	}
}
