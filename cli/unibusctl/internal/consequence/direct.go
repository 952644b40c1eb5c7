package consequence

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/selftest"
)

// DescribeDirect names what was made with the ops seed and still gives access. The records do not say which operator made it.
func DescribeDirect(state access.State, invites []bus.InviteInfo) []Note {
	var left bus.Credentials
	var notes []Note
	for u := range access.UsersAfter(state, "") {
		for _, t := range u.LoginTokens() {
			isMadeWithDirectKey := t.CreatedBy == u.Key.NKey() && u.Kind().IsMachine() && isDirectKey(state, u.User)
			if (t.CreatedBy == admin.Direct || isMadeWithDirectKey) && u.TokenEnd(t, state.Now) == "" {
				left.Tokens = append(left.Tokens, access.TokenInfo(u.User, t, state.Now))
			}
		}
		switch {
		case u.Status == bus.Revoked, u.KeyDisabled, u.Hook != nil, isTestUser(u.User, state.Now), !isDirectKey(state, u.User):
		case u.Kind().IsMachine():
			left.Keys = append(left.Keys, state.UserInfo(u))
		default:
			text := fmt.Sprintf("an operator registered the key of %s (%s). Check that the key really belongs to that person", u.Handle, u.Role)
			notes = append(notes, Note{Text: text, Command: bus.Command("unibusctl user show %s", u.Handle), IsWarning: true})
		}
	}
	for _, w := range state.WorkloadLogins() {
		if w.CreatedBy == admin.Direct && w.Ended == "" {
			left.Workloads = append(left.Workloads, w)
		}
	}
	for _, i := range state.Issuers() {
		if i.ChangedBy == admin.Direct && !i.Removed {
			left.Issuers = append(left.Issuers, i.Name)
		}
	}
	hooks, _ := state.Hooks(bus.HookQuery{}) // only an unknown handle causes an error
	for _, h := range hooks {
		if slices.ContainsFunc(h.Secrets, func(s bus.HookSecretInfo) bool { return s.SeenBy == admin.Direct }) {
			left.Hooks = append(left.Hooks, h)
		}
	}
	return slices.Concat(describeLeft(left), describeDirectInvites(invites, state.Now), notes)
}

// isTestUser asks for more than the handle, which anybody with the ops seed can give to a user of their own.
func isTestUser(u bus.User, now time.Time) bool {
	return selftest.IsUser(string(u.Handle)) && u.Role == bus.Member && u.ExpiresAt != nil && u.ExpiresAt.Before(now.Add(time.Hour))
}

// isDirectKey follows a user's own rotations back, because anybody who had the former key could have made them.
func isDirectKey(state access.State, u bus.User) bool {
	for seen := map[bus.UserKey]bool{}; access.IsSelfRotated(u) && !seen[u.Key]; u, _, _ = state.User(*u.Rotates) {
		seen[u.Key] = true
	}
	return u.CreatedBy == admin.Direct
}

func describeDirectInvites(invites []bus.InviteInfo, now time.Time) (notes []Note) {
	for _, i := range invites {
		isDirect := i.CreatedBy == admin.Direct || i.TakenOverFrom == admin.Direct
		if isDirect && i.Status == bus.InviteOpen && i.Dead == "" && now.Before(i.ExpiresAt) {
			text := fmt.Sprintf("they have created invite %s (%s), which stays valid. Withdraw it", i.ID, i.Role)
			notes = append(notes, Note{Text: text, Command: bus.Command("unibusctl invite withdraw %s", i.ID), IsWarning: true})
		}
	}
	return notes
}
