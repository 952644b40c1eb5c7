// Package transition has every way in which a membership or a user's grant for an application account changes, each as a pure
// function from one record to the next. It stores nothing, and does not ask whether the caller may make the change: package
// change does both.
//
// Two rules hold, and TestAccessModel in package change checks them on every step:
//
//   - A command changes only what it names. A membership has a role, a term (when it ends, and what it ends with) and topics.
//     A transition that sets one of them copies the others, with one exception: a reader has no patterns for publishing. The
//     topics even outlast the membership, so nobody sheds their limits by leaving. A grant has rights, a limit of connections
//     and a term. Only rights beyond those of a user's groups change the term unnamed, as another role does for a membership.
//   - Access widens only when somebody who may grant it says so, also later, when something expires. Compare and CompareGrants
//     look at two records, so that check does not depend on which transitions were made.
//
// For grants the first rule is also enforced: Grant and CheckRename refuse a result that adds a right or a time which the request has
// not named. See grant_guard.go. Revokes, expiries, sign-ins and enrolments are never refused.
//
// Every membership that is passed in must have its expiry applied: see bus.Membership.At.
package transition
