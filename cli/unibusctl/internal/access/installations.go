package access

import (
	"bytes"
	"crypto/sha256"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// Installation is a plain NATS installation from which accounts of the file have moved. Names such as app and worker are common, so
// they cannot tell a second plan for one installation from the plan for another. The keys of the machines do: each was either kept,
// or generated with a prefix that follows from the installation's ID.
type Installation struct {
	Sources  []string         `yaml:"sources,omitempty" json:"sources,omitempty"` // only for migrate plan
	Accounts []bus.AppAccount `yaml:"accounts,omitempty" json:"accounts,omitempty"`
	LeftOut  []string         `yaml:"left_out,omitempty" json:"left_out,omitempty"` // public keys that an earlier plan may have kept
}

// keyPrefixOf returns how the generated keys of an installation begin. It leaves 80 random bits to each key.
func keyPrefixOf(installation string) []byte {
	const length = 6
	digest := sha256.Sum256([]byte("unibus installation " + installation))
	return digest[:length]
}

func isGeneratedFor(installation string, key bus.UserKey) bool {
	return IsGeneratedKey(key) && bytes.HasPrefix(key[:], keyPrefixOf(installation))
}

func (f File) hasGrant(account bus.AppAccount, h bus.Handle) bool {
	_, isListed := f.Accounts[account].Users[h]
	return isListed
}

// installationsOf returns the IDs of the installations with an account that the file grants to h, sorted.
func (f File) installationsOf(h bus.Handle) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.Installations)), func(id string) bool {
		return !slices.ContainsFunc(f.Installations[id].Accounts, func(a bus.AppAccount) bool { return f.hasGrant(a, h) })
	})
}

func (f File) keyPrefixFor(h bus.Handle) []byte {
	if ids := f.installationsOf(h); len(ids) > 0 {
		return keyPrefixOf(ids[0])
	}
	return nil
}

// IsNamesake reports whether u has the handle of a machine that the file generates for an installation, and is another user.
func (f File) IsNamesake(u bus.UserInfo) bool {
	ids := f.installationsOf(u.Handle)
	isTheirs := slices.ContainsFunc(ids, func(id string) bool { return isGeneratedFor(id, u.SignPub) })
	return f.Users[u.Handle].GenerateKey && len(ids) > 0 && !isTheirs
}

// planInstallations refuses a file that would join an installation with what others use, and ends the access that an earlier plan
// for it has given and this one lacks.
func (p *planner) planInstallations() {
	owners := map[bus.AppAccount]string{}
	for _, id := range slices.Sorted(maps.Keys(p.file.Installations)) {
		p.enter("installations", id)
		moved := p.findMovedMachines(id)
		for _, account := range p.file.Installations[id].Accounts {
			if other, isTaken := owners[account]; isTaken && other != id {
				p.addProblem("two installations that you are migrating both have an account %.40s: run `unibusctl migrate plan` again for "+
					"one of them with --rename OLD=NEW", account)
			}
			owners[account] = id
			p.checkOtherUsers(account, moved)
		}
		if !p.opts.Prune { // which does all of this
			p.planDepartures(p.file.Installations[id], moved)
		}
	}
	p.checkNamesakes()
}

// findMovedMachines returns the machines that are known to be from an installation: those with a key that the file has, leaves out
// or would generate.
func (p *planner) findMovedMachines(id string) map[bus.Handle]bool {
	moved := map[bus.Handle]bool{}
	for h, u := range p.existingUsers {
		entry := p.file.Users[h]
		hasKeptKey := !entry.GenerateKey && entry.Key == u.SignPub.NKey() && slices.Contains(p.file.installationsOf(h), id)
		if u.Machine && (hasKeptKey || isGeneratedFor(id, u.SignPub)) {
			moved[h] = true
		}
	}
	for _, text := range p.file.Installations[id].LeftOut {
		key, err := bus.ParseUserKey(text)
		if err != nil {
			p.addProblem("left_out: %v", err)
			continue
		}
		h := p.handlesByKey[key] // also if its holder has replaced the key since
		if !p.existingUsers[h].Machine {
			continue
		}
		moved[h] = true
		if p.file.Users[h].GenerateKey {
			p.addProblem("%s still logs in with a key that must not work any more: choose a new username with the --rename flag of "+
				"`unibusctl migrate plan`. Applying that plan suspends the old user", h)
		}
	}
	return moved
}

// unnamedAccount is what migrate plan calls the account of every server that has none.
const unnamedAccount bus.AppAccount = "app"

// checkOtherUsers refuses to let an installation's users into the account of another one. A kept key looks like one that was added
// by hand, and a move into an account that an admin has prepared must work, so without a sign of a move it only warns. Admins do not
// count, because they copy the streams. Nor do other people, once the installation has moved in.
func (p *planner) checkOtherUsers(account bus.AppAccount, moved map[bus.Handle]bool) {
	hasMovedIn := slices.ContainsFunc(p.Grants, func(g bus.GrantInfo) bool { return g.Account == account && moved[g.Handle] })
	newcomers := maps.Clone(p.file.Accounts[account].Users)
	var others []string
	isFromMove := false
	for _, g := range p.Grants {
		if g.Account != account {
			continue
		}
		delete(newcomers, g.Handle)
		u, exists := p.existingUsers[g.Handle]
		counts := u.Machine || (u.Role != bus.Admin && !hasMovedIn)
		if exists && counts && !moved[g.Handle] && !p.file.hasGrant(account, g.Handle) {
			others = append(others, string(g.Handle))
			isFromMove = isFromMove || IsGeneratedKey(u.SignPub) || (u.Machine && account == unnamedAccount)
		}
	}
	slices.Sort(others)
	switch {
	case len(others) == 0:
	case len(newcomers) > 0 && !isFromMove:
		p.addNote("the new users share account %s with %s, whom this installation lacks; to keep them apart, repeat migrate plan with "+
			"--rename OLD=NEW", account, formatNameList(others))
	case len(newcomers) > 0:
		p.addProblem("account %s is in use by %s from outside the NATS installation being migrated. To use a separate account, run "+
			"`unibusctl migrate plan` again with --rename OLD=NEW (OLD is '$G' if it had no accounts). To share the account, "+
			"list those users under it in the file", account, formatNameList(others))
	case !p.opts.Prune:
		p.addNote("account %s is also in use by %s; for one whom the old cluster no longer has: unibusctl user suspend USER",
			account, formatNameList(others))
	}
}

func (p *planner) checkNamesakes() {
	var namesakes []string
	for h, u := range p.existingUsers {
		if IsGeneratedKey(u.SignPub) && p.file.IsNamesake(u) { // planUser refuses the other keys
			namesakes = append(namesakes, string(h))
		}
	}
	if len(namesakes) == 0 {
		return
	}
	slices.Sort(namesakes)
	p.enter("users", bus.Handle(namesakes[0]))
	p.addProblem("the cluster has %s from another installation or plan. If these are different users, run `unibusctl migrate plan` again "+
		"with --rename OLD=NEW. If they are the same, reuse the earlier plan's directory, or delete the file's "+
		"`installations` section", formatNameList(namesakes))
}

// planDepartures suspends the moved machines that the file lacks, and revokes the grants that the others no longer have. A revoke
// of the machine could not be undone, and its creds file may only have been forgotten.
func (p *planner) planDepartures(from Installation, moved map[bus.Handle]bool) {
	for _, h := range slices.Sorted(maps.Keys(moved)) {
		if _, isNamed := p.file.Users[h]; !isNamed && !p.noAccess[h] {
			p.planSuspend(h)
			p.addRemarks("the plan of its installation no longer has it")
			p.opts.MaxLosingAccess++ // the other way past that limit is --prune, which would suspend the users of all other files
		}
	}
	for _, g := range p.Grants {
		_, isNamed := p.file.Users[g.Handle]
		if isNamed && moved[g.Handle] && slices.Contains(from.Accounts, g.Account) && !p.file.hasGrant(g.Account, g.Handle) {
			p.planRevokeGrant(grantKey{g.Account, g.Handle})
		}
	}
}
