package rollout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// maxNamedLeftovers is how many users, tokens, invites or groups a line names.
const maxNamedLeftovers = 5

// AccountChanges lists the application accounts that the servers gain and lose.
type AccountChanges struct {
	Added, Removed []bus.AppAccount
	Stored         []bus.AppStream // the streams on the nodes' disks; in an added account, they come from an earlier one
}

// addDiff records the accounts that were added and removed between two lists, skipping those that are already recorded.
func (changes *AccountChanges) addDiff(before, after []bus.AppAccount) {
	for _, name := range after {
		if !slices.Contains(before, name) && !slices.Contains(changes.Added, name) {
			changes.Added = append(changes.Added, name)
		}
	}
	for _, name := range before {
		if !slices.Contains(after, name) && !slices.Contains(changes.Removed, name) {
			changes.Removed = append(changes.Removed, name)
		}
	}
}

// WarnOfLeftovers warns about what each added account inherits from an earlier account with the same name, and what
// each removed account leaves behind. Removing an account from the servers' configuration doesn't remove the grants,
// invites and groups that refer to it.
func WarnOfLeftovers(ctx context.Context, c *term.Console, open doctor.OpenLiveFunc, reach nodes.Reach, changes AccountChanges) {
	if len(changes.Added)+len(changes.Removed) == 0 {
		return
	}

	var leftovers []bus.AppAccountLeftovers
	var invites []bus.InviteInfo
	live, err := open(ctx, reach)
	if err == nil {
		leftovers = live.AppAccountLeftovers()
		invites, err = live.Invites(ctx) // the leftovers omit personal invites, which are stored separately
		live.Close()
	}
	if err != nil {
		c.Infof("WARNING: cannot check which grants, invites and groups refer to account %s: %v",
			slices.Concat(changes.Added, changes.Removed)[0], err)
	}

	changes.warn(c, leftovers, personalInvitesByAccount(invites, c.Now()))
}

// personalInvitesByAccount returns the IDs of the personal invites that can still be used, by the account that they grant.
func personalInvitesByAccount(invites []bus.InviteInfo, now time.Time) map[bus.AppAccount][]string {
	ids := map[bus.AppAccount][]string{}
	for _, i := range invites {
		if i.Reusable != nil || i.Status != bus.InviteOpen || !now.Before(i.ExpiresAt) {
			continue
		}
		for _, given := range i.Accounts {
			ids[given.Account] = append(ids[given.Account], i.ID)
		}
	}
	return ids
}

func printPersonalInvites(c *term.Console, ids []string) {
	if len(ids) > 0 {
		c.Infof("- personal invites: %s. To withdraw one: %s", nameFirst(ids), bus.Command("unibusctl invite withdraw %s", ids[0]))
	}
}

// warn prints what each removed account leaves behind, and what each added account inherits from an earlier one with
// its name. invites holds the IDs of open personal invites, by account.
func (changes *AccountChanges) warn(c *term.Console, leftovers []bus.AppAccountLeftovers, invites map[bus.AppAccount][]string) {
	for _, name := range changes.Removed {
		if items, hasItems := findLeftovers(leftovers, name); hasItems || len(invites[name]) > 0 {
			c.Infof("WARNING: removing the account doesn't delete the following items, "+
				"which a new account with the name %s would inherit:", name)
			PrintLeftovers(c, items)
			printPersonalInvites(c, invites[name])
		}
	}

	for _, name := range changes.Added {
		items, hasItems := findLeftovers(leftovers, name)
		streams := slices.DeleteFunc(slices.Clone(changes.Stored), func(s bus.AppStream) bool { return s.Account != name })
		if !hasItems && len(streams)+len(invites[name]) == 0 {
			continue
		}

		c.Infof("WARNING: account %s inherits from an earlier account with this name, which left these items behind:", name)
		PrintLeftovers(c, items)
		printPersonalInvites(c, invites[name])
		if len(streams) > 0 {
			c.Infof("- stored streams: %s", nodes.NameStreams(streams))
		}
	}
}

func findLeftovers(all []bus.AppAccountLeftovers, name bus.AppAccount) (bus.AppAccountLeftovers, bool) {
	i := slices.IndexFunc(all, func(left bus.AppAccountLeftovers) bool { return left.Account == name })
	if i < 0 {
		return bus.AppAccountLeftovers{}, false
	}
	return all[i], true
}

// PrintLeftovers prints the grants, tokens, invites and other items that refer to an account, with a line on stderr for
// each kind. Where possible, it adds the command that removes the first item.
func PrintLeftovers(c *term.Console, left bus.AppAccountLeftovers) {
	if len(left.Grants) > 0 {
		c.Infof("- grants and their tokens that stay valid: %s. To revoke one: %s", nameFirst(left.Grants),
			bus.Command("unibusctl account revoke %s %s", left.Account, left.Grants[0]))
	}

	if len(left.Tokens) > 0 {
		c.Infof("- login tokens: %s. Each stops working when its user's grant expires or is revoked", nameFirst(left.Tokens))
	}
	if len(left.Workloads) > 0 {
		c.Infof("- workload logins: %s. Each is valid for as long as its machine user's grant", nameFirst(left.Workloads))
	}

	if len(left.Defaults) > 0 {
		c.Infof("- users whose default account it is: %s. To change one: %s", nameFirst(left.Defaults),
			bus.Command("unibusctl user set %s --no-default-account", left.Defaults[0]))
	}
	if len(left.Invites) > 0 {
		c.Infof("- reusable invites: %s. To withdraw one: %s", nameFirst(left.Invites), bus.Command("unibusctl invite withdraw %s", left.Invites[0]))
	}

	if len(left.Groups) > 0 {
		c.Infof("- groups of single sign-on: %s. Remove the account from these groups in the access file", nameFirst(left.Groups))
	}

	if len(left.EndedGrants) > 0 {
		c.Infof("- ended grants: %s. A new grant that specifies no permissions inherits those of the user's old grant, "+
			"and a revoked user gets no access through a group",
			nameFirst(left.EndedGrants))
	}
	if len(left.EndedInvites) > 0 {
		c.Infof("- ended invites: %s. If renewed, they give access to the account again", nameFirst(left.EndedInvites))
	}
}

// nameFirst formats the first few names as a list, and says how many more there are.
func nameFirst[Name ~string](names []Name) string {
	var first []string
	for _, name := range names[:min(len(names), maxNamedLeftovers)] {
		first = append(first, string(name))
	}
	return wording.JoinFirst(first, maxNamedLeftovers, len(names))
}

func accountNames(list bus.AppAccountList) (names []bus.AppAccount) {
	for _, a := range list.Accounts {
		names = append(names, a.Name)
	}
	return names
}

// addChangesOn records the accounts that the configuration on node h's disk adds to or removes from the running ones.
// If any are added, it also records the streams on that disk.
func (changes *AccountChanges) addChangesOn(ctx context.Context, h *remote.Host, running bus.AppAccountList) error {
	files, err := h.Read(ctx, nodeconf.AccountsConf)
	if err != nil {
		return err
	}

	changes.addDiff(accountNames(running), nodeconf.DeclaredAccounts(files[nodeconf.AccountsConf]))
	if len(changes.Added) == 0 {
		return nil
	}
	stored, err := h.StoredAppStreams(ctx)
	changes.Stored = append(changes.Stored, stored...)
	return err
}
