package consequence

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// DescribeDirect warns about the keys, tokens, invites and other credentials that operators created with --direct
// (using the ops seed instead of a user's key), and that still give access. The records don't say which operator
// created them.
func DescribeDirect(state access.State, invites []bus.InviteInfo) []Note {
	var known bus.Credentials // what operators may still know the secrets of
	var personNotes []Note

	for u := range access.UsersAfter(state, "") { // all users
		// A token counts if an operator created it, or if a machine user created it with a key that an operator
		// registered.
		for _, t := range u.LoginTokens() {
			isMadeWithDirectKey := t.CreatedBy == u.Key.NKey() && u.Kind().IsMachine() && isDirectKey(state, u.User)
			if (t.CreatedBy == record.DirectActor || isMadeWithDirectKey) && u.TokenEnd(t, state.Now) == "" {
				known.Tokens = append(known.Tokens, access.TokenInfo(u.User, t, state.Now))
			}
		}

		// Warn about the user's key if an operator registered it and it still gives access.
		switch {
		case u.Status == bus.Revoked, u.KeyDisabled, u.Hook != nil, isTestUser(u.User, state.Now), !isDirectKey(state, u.User): // nothing to warn about
		case u.Kind().IsMachine():
			known.Keys = append(known.Keys, state.UserInfo(u))
		default:
			text := fmt.Sprintf("an operator registered the key of %s (%s). Check that the key really belongs to that person", u.Handle, u.Role)
			personNotes = append(personNotes, Note{Text: text, Command: bus.Command("unibusctl user show %s", u.Handle), IsWarning: true})
		}
	}

	for _, w := range state.WorkloadLogins() {
		if w.CreatedBy == record.DirectActor && w.Ended == "" {
			known.Workloads = append(known.Workloads, w)
		}
	}
	for _, i := range state.Issuers() {
		if i.ChangedBy == record.DirectActor && !i.Removed {
			known.Issuers = append(known.Issuers, i.Name)
		}
	}

	hooks, _ := state.Hooks(bus.HookQuery{}) // only an unknown handle causes an error
	for _, hook := range hooks {
		if slices.ContainsFunc(hook.Secrets, func(s bus.HookSecretInfo) bool { return s.SeenBy == record.DirectActor }) {
			known.Hooks = append(known.Hooks, hook)
		}
	}

	return slices.Concat(describeKnownCredentials(known), describeDirectInvites(invites, state.Now), personNotes)
}

// isTestUser reports whether u is a short-lived member that unibusctl created to test the cluster. It checks more than
// the username, because anybody with the ops seed can give such a name to a user of their own.
func isTestUser(u record.User, now time.Time) bool {
	return selftest.IsUser(string(u.Handle)) && u.Role == bus.Member && u.ExpiresAt != nil && u.ExpiresAt.Before(now.Add(time.Hour))
}

// isDirectKey reports whether an operator registered u's key with --direct. It follows the user's own key rotations
// back to the first key, because anybody who had a former key could have made those rotations.
func isDirectKey(state access.State, u record.User) bool {
	for seen := map[bus.UserKey]bool{}; access.IsSelfRotated(u) && !seen[u.Key]; u, _, _ = state.User(*u.Rotates) {
		seen[u.Key] = true
	}
	return u.CreatedBy == record.DirectActor
}

// describeDirectInvites warns about each usable invite that an operator created with --direct, even if an admin has
// taken it over since.
func describeDirectInvites(invites []bus.InviteInfo, now time.Time) (notes []Note) {
	for _, invite := range invites {
		isDirect := invite.CreatedBy == record.DirectActor || invite.TakenOverFrom == record.DirectActor
		if isDirect && invite.Status == bus.InviteOpen && invite.Dead == "" && now.Before(invite.ExpiresAt) { // Dead says why an open invite no longer works
			text := fmt.Sprintf("they have created invite %s (%s), which stays valid. Withdraw it", invite.ID, invite.Role) // "they" are the operators
			notes = append(notes, Note{Text: text, Command: bus.Command("unibusctl invite withdraw %s", invite.ID), IsWarning: true})
		}
	}
	return notes
}
