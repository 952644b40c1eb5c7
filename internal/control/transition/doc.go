// Package transition computes changes to room memberships and to grants (a user's access to an application account).
// Each change is a pure function from the old record to the new one. Package change is responsible for authorizing the
// caller and storing the result.
//
// Before you pass in a membership, apply its expiry with record.Membership.At.
//
// Transitions follow two rules, which TestAccessModel in package change checks after every step.
//
// # Only change what was requested
//
// A membership has a role, topic permissions and a term (when it expires, and what else causes it to end). Setting one
// of these preserves the others, except that a reader never has publish patterns. Topic permissions are kept even after
// a member leaves, so that nobody can escape them by leaving and rejoining.
//
// A grant has permissions, a connection limit and a term. Setting one of these also preserves the others.
//
// There are two exceptions, in which a term can change although the caller didn't ask for that. A grant's term can
// change when the user is given permissions beyond those of their single sign-on groups. Likewise, a membership's term
// can change when the member is given a different role.
//
// For grants, this rule is also enforced at run time. Grant and CheckRename reject a result that adds a permission or a
// period of access that wasn't requested (see grant_guard.go). Revocations, expiries, sign-ins and enrollments are
// never rejected.
//
// An admin's request goes through GrantNamed, which also rejects access that comes only from a default (see unnamed.go).
//
// # Never widen access without approval
//
// Access may only increase at the request of someone who is allowed to grant it. This includes increases that take
// effect later, when something expires. Compare and CompareGrants detect an increase from the old and new records
// alone, so the check doesn't depend on which transitions were applied.
package transition
