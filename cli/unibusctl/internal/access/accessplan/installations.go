package accessplan

import (
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// planInstallations checks the file's installations section, which lists the plain NATS installations that accounts
// were migrated from. It records a problem if an installation would be mixed up with other users or accounts. It also
// plans to end the access that an earlier migration plan gave and this file doesn't.
func (p *planner) planInstallations() {
	installationByAccount := map[bus.AppAccount]string{}
	for _, id := range slices.Sorted(maps.Keys(p.file.Installations)) {
		p.setErrorLocation("installations", id)
		migratedUsers := p.findMigratedUsers(id)
		for _, account := range p.file.Installations[id].Accounts {
			if slices.Contains(p.file.Installations[id].Merge, account) {
				continue
			}
			if other, isTaken := installationByAccount[account]; isTaken && other != id {
				p.addProblem("two installations that you are migrating both have an account %.40s: run `unibusctl migrate plan` again for "+
					"one of them with --rename OLD=NEW, or with --merge %.40[1]s to share the account", account)
			}
			installationByAccount[account] = id
			p.checkAccountSharing(account, migratedUsers)
		}

		if !p.opts.Prune { // --prune removes that access anyway
			p.planDroppedMigratedUsers(p.file.Installations[id], migratedUsers)
		}
	}

	p.checkUsernameClashes()
}

// findMigratedUsers returns the existing machine users that came from one migrated NATS installation, judging by their
// keys. "unibusctl migrate plan" turns such an installation into an access file. It either keeps a user's original key
// or generates a new one.
//
// It also records a problem if a key that must no longer work would stay in use.
func (p *planner) findMigratedUsers(installationID string) map[bus.Handle]bool {
	migrated := map[bus.Handle]bool{}

	// Find the users whose original key the file keeps, or whose key was generated for this installation.
	for username, u := range p.existingUsers {
		entry := p.file.Users[username]
		keepsOriginalKey := !entry.GenerateKey && entry.Key == u.SignPub.NKey() && slices.Contains(p.file.InstallationsOf(username), installationID)
		if u.Machine && (keepsOriginalKey || accessfile.IsGeneratedFor(installationID, u.SignPub)) {
			migrated[username] = true
		}
	}

	// LeftOut lists keys of the installation that must not log in any more. An earlier version of the migration may
	// still have created a user with such a key. That user comes from the installation too.
	for _, leftOutKey := range p.file.Installations[installationID].LeftOut {
		key, err := bus.ParseUserKey(leftOutKey)
		if err != nil {
			p.addProblem("left_out: %v", err)
			continue
		}
		username := p.handlesByKey[key] // works even if the user has replaced the key since
		if !p.existingUsers[username].Machine {
			continue
		}
		migrated[username] = true

		// The file asks for a generated key in place of the old one. But the user exists already and would keep working
		// with the old key, so they need another username.
		if p.file.Users[username].GenerateKey {
			p.addProblem("%s still logs in with a key that must not work any more: choose a new username with the --rename flag of "+
				"`unibusctl migrate plan`. Applying that plan suspends the old user", username)
		}
	}
	return migrated
}

// checkAccountSharing guards against mixing two NATS installations in one account by accident, as when both are
// migrated into an account of the same name. migratedUsers are the existing users from the installation that is being
// migrated.
//
// It looks for outsiders: users who have a grant for the account, but are neither migratedUsers nor listed for it in
// the file. They block a plan that adds users to the account.
func (p *planner) checkAccountSharing(account bus.AppAccount, migratedUsers map[bus.Handle]bool) {
	hasMigrationBegun := slices.ContainsFunc(p.Grants, func(g bus.GrantInfo) bool { return g.Account == account && migratedUsers[g.Handle] })
	usersToAdd := maps.Clone(p.file.Accounts[account].Users) // the loop removes those who have a grant already
	var outsiders []string

	for _, g := range p.Grants {
		if g.Account != account {
			continue
		}
		delete(usersToAdd, g.Handle)
		u, exists := p.existingUsers[g.Handle]

		// Decide who could count as an outsider. Machine users always do. Admins don't, because they need access to
		// copy the streams. Other people count only before the first migrated user has got the account.
		mayBeOutsider := u.Machine || (u.Role != bus.Admin && !hasMigrationBegun)
		if exists && mayBeOutsider && !migratedUsers[g.Handle] && !p.file.HasGrant(account, g.Handle) {
			outsiders = append(outsiders, string(g.Handle))
		}
	}

	slices.Sort(outsiders)
	switch {
	case len(outsiders) == 0: // nobody else uses the account
	// A migrated user who kept their key looks like any other, so every outsider may be from another installation.
	case len(usersToAdd) > 0:
		p.addProblem("account %s is in use by %s from outside the NATS installation being migrated. To use a separate account, run "+
			"`unibusctl migrate plan` again with --rename OLD=NEW (OLD is '$G' if it had no accounts). To share the account, "+
			"run it with --merge %[1]s", account, FormatNameList(outsiders))
	// The file adds nobody. The outsiders may be left over from an earlier run of this migration, so mention them,
	// unless --prune removes their grants anyway.
	case !p.opts.Prune:
		p.addNote("account %s is also in use by %s; for one whom the old cluster no longer has: unibusctl user suspend USER",
			account, FormatNameList(outsiders))
	}
}

// checkUsernameClashes records a problem if a machine user that the file would generate for a migrated installation
// exists already, with a key that was generated for another installation or file.
func (p *planner) checkUsernameClashes() {
	var clashing []string
	for username, u := range p.existingUsers {
		if accessfile.IsGeneratedKey(u.SignPub) && p.file.IsNamesake(u) { // IsNamesake: a different user with the same username; planUser rejects keys that weren't generated
			clashing = append(clashing, string(username))
		}
	}
	if len(clashing) == 0 {
		return
	}

	slices.Sort(clashing)
	p.setErrorLocation("users", bus.Handle(clashing[0]))
	p.addProblem("the cluster has %s from another installation or plan. If these are different users, run `unibusctl migrate plan` again "+
		"with --rename OLD=NEW. If they are the same, reuse the earlier plan's directory, or delete the file's "+
		"`installations` section", FormatNameList(clashing))
}

// planDroppedMigratedUsers ends the access that an earlier migration plan for installation gave, and that the file no
// longer gives. migratedUsers are the existing users that came from the installation.
func (p *planner) planDroppedMigratedUsers(installation accessfile.Installation, migratedUsers map[bus.Handle]bool) {
	// Suspend the users that are missing from the file. Revoking them couldn't be undone, and their creds file may only
	// have been forgotten.
	for _, username := range slices.Sorted(maps.Keys(migratedUsers)) {
		if _, isInFile := p.file.Users[username]; !isInFile && !p.lacksAccess[username] {
			p.planSuspend(username)
			p.addRemarks("the plan of its installation no longer has it")

			// Raise the plan's limit on users who lose all access, so that this user doesn't count towards it. The only
			// other way past that limit is --prune, which would suspend the users of all other files.
			p.opts.MaxLosingAccess++
		}
	}

	// Revoke the grants that the remaining users no longer have.
	for _, g := range p.Grants {
		_, isInFile := p.file.Users[g.Handle]
		if isInFile && migratedUsers[g.Handle] && slices.Contains(installation.Accounts, g.Account) && !p.file.HasGrant(g.Account, g.Handle) {
			p.planRevokeGrant(grantKey{g.Account, g.Handle})
		}
	}
}
