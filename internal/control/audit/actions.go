package audit

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file classifies the actions. An action that it doesn't list counts as one that gives access.

// removingActions lists the actions that only remove access.
var removingActions = []string{
	UserRevoke, UserSuspend, UserExpire, RoomArchive, RoomHide, MemberRemove, MemberExpire,
	InviteWithdraw, HookRevoke, HookEndOldSecret, AccountRevoke, AccountExpire, TokenRevoke, WorkloadRevoke,
	IssuerRemove,
}

// neutralPrefixes has the beginnings of the actions that change nobody's access.
var neutralPrefixes = []string{"room.rekey", "room.blob.", "user.encryption_key", ConnectionKick, "consumer.", "queue.", "stream."}

// routineActions lists the actions that can give access, but mostly repeat or carry out an earlier decision. They are
// too frequent for the access stream.
var routineActions = []string{RoomSet, "room.grant", UserRenew}

// GroupsChanged is in the detail of a single sign-on that has changed the user's groups, which is never routine.
const GroupsChanged = "; groups changed to "

// RemovesAccess reports whether action only removes access. Such a change must proceed even if the audit log accepts no
// entries. Otherwise an attacker who stops the audit log could prevent every revocation.
func RemovesAccess(action string) bool { return slices.Contains(removingActions, action) }

func isNeutral(action string) bool {
	return slices.ContainsFunc(neutralPrefixes, func(prefix string) bool { return strings.HasPrefix(action, prefix) })
}

// mayGiveAccess reports whether action can give somebody access. Asking for access, or refusing it, can't.
func mayGiveAccess(action string) bool {
	return !RemovesAccess(action) && !isNeutral(action) && action != AccessRequestCreate && action != AccessRequestDeny
}

// tookEffect reports whether e is the outcome of a change that was stored, even if some node hasn't confirmed it.
func tookEffect(e bus.AuditEntry) bool {
	return e.Kind == bus.AuditOutcome && (e.Result == "ok" || e.Result == "unproven")
}

// mayHaveTakenEffect reports whether e is the outcome of a change that was stored, or may have been.
func mayHaveTakenEffect(e bus.AuditEntry) bool {
	return tookEffect(e) || (e.Kind == bus.AuditOutcome && e.Result == "failed")
}

// changesAccess reports whether e records a change of access, and so must be copied to the access stream. Attempts and
// repetitions without effect are not copied, so no member can fill that stream with requests.
func changesAccess(e bus.AuditEntry) bool {
	isRoutine := slices.Contains(routineActions, e.Action) && !strings.Contains(e.Detail, GroupsChanged)
	return mayHaveTakenEffect(e) && !isNeutral(e.Action) && !isRoutine
}

// isAccountKick reports whether e is about closing connections to one application account, which its owners may do.
// Clients reconnect, so this can be repeated without end, unlike a removal of access. It is recorded like a grant.
func isAccountKick(e bus.AuditEntry) bool { return e.Action == ConnectionKick && e.Account != "" }

// isGrantAttempt reports whether e precedes a change that is rejected unless the log has room for its outcome.
func isGrantAttempt(e bus.AuditEntry) bool {
	return e.Kind == bus.AuditAttempt && (mayGiveAccess(e.Action) || isAccountKick(e))
}

// isEssential reports whether e is an outcome that is never folded into a count or dropped from a full queue. These
// can't flood the log: a grant needs quota for its attempt, and only what was granted can be removed. That isn't true of
// a room's messages.
func isEssential(e bus.AuditEntry) bool {
	if RemovesAccess(e.Action) {
		return tookEffect(e) && e.Action != RoomHide
	}
	return (mayGiveAccess(e.Action) || isAccountKick(e)) && mayHaveTakenEffect(e)
}
