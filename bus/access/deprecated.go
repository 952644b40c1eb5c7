package access

import (
	"time"

	"unibus.internal/bus"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// AskedFor is the former name of [GrantForRequest].
//
// Deprecated: Use [GrantForRequest].
func AskedFor(s State, id bus.RoomID, who, by bus.UserKey) (g bus.MemberGrant, through bus.RoomID, at time.Time, err error) {
	return GrantForRequest(s, id, who, by)
}

// Announces is the former name of [AcceptsAnnouncements].
//
// Deprecated: Use [AcceptsAnnouncements].
func Announces(s State, id bus.RoomID) bool {
	return AcceptsAnnouncements(s, id)
}

// Speaks is the former name of [Access.MayPostWithSecret].
//
// Deprecated: Use [Access.MayPostWithSecret].
func (a *Access) Speaks(hash string, now time.Time) bool {
	return a.MayPostWithSecret(hash, now)
}

// Hears is the former name of [LookupReadToken].
//
// Deprecated: Use [LookupReadToken].
func Hears(s State, hash string) *Access {
	return LookupReadToken(s, hash)
}

// SecretOf is the former name of [State.HookBySecret].
//
// Deprecated: Use [State.HookBySecret].
func (s State) SecretOf(hash string) *Access {
	return s.HookBySecret(hash)
}

// HooksKept is the former name of [State.HooksWithKnownSecret].
//
// Deprecated: Use [State.HooksWithKnownSecret].
func (s State) HooksKept(k bus.UserKey, id bus.RoomID) []bus.HookInfo {
	return s.HooksWithKnownSecret(k, id)
}

// HooksMadeBy is the former name of [State.CountHooksCreatedBy].
//
// Deprecated: Use [State.CountHooksCreatedBy].
func (s State) HooksMadeBy(p Person) int64 {
	return s.CountHooksCreatedBy(p)
}

// ProvenBy is the former name of [MaxRevokeDelay].
//
// Deprecated: Use [MaxRevokeDelay].
const ProvenBy = MaxRevokeDelay

// Had is the former name of [Person.HasKey].
//
// Deprecated: Use [Person.HasKey].
func (p Person) Had(k bus.UserKey) bool {
	return p.HasKey(k)
}

// MadeForThemselves is the former name of [IsSelfRotated].
//
// Deprecated: Use [IsSelfRotated].
func MadeForThemselves(u bus.User) bool {
	return IsSelfRotated(u)
}

// KeyGiven is the former name of [State.LastRotationByOther].
//
// Deprecated: Use [State.LastRotationByOther].
func (s State) KeyGiven(k bus.UserKey) *bus.KeyGiven {
	return s.LastRotationByOther(k)
}

// Beside is the former name of [State.RelatedKeys].
//
// Deprecated: Use [State.RelatedKeys].
func (s State) Beside(lineage Lineage) (keys []bus.UserKey) {
	return s.RelatedKeys(lineage)
}

// Waits is the former name of [Access.IsSuspended].
//
// Deprecated: Use [Access.IsSuspended].
func (a *Access) Waits(now time.Time) bool {
	return a.IsSuspended(now)
}

// Writes is the former name of [Access.MayPublish].
//
// Deprecated: Use [Access.MayPublish].
func (a *Access) Writes(room bus.RoomID, now time.Time) bool {
	return a.MayPublish(room, now)
}

// Current is the former name of [Access.IsCurrent].
//
// Deprecated: Use [Access.IsCurrent].
func (a *Access) Current(now time.Time) bool {
	return a.IsCurrent(now)
}

// Departure is the former name of [State.OwnersToNotify].
//
// Deprecated: Use [State.OwnersToNotify].
func (s State) Departure(c Change) map[bus.RoomID][]bus.UserKey {
	return s.OwnersToNotify(c)
}

// Ends is the former name of [Access.CredentialExpiry].
//
// Deprecated: Use [Access.CredentialExpiry].
func (a *Access) Ends() (end int64) {
	return a.CredentialExpiry()
}

// Beyond is the former name of [HasExtraRights].
//
// Deprecated: Use [HasExtraRights].
func Beyond(have, grants []Grant) bool {
	return HasExtraRights(have, grants)
}

// Settled is the former name of [WithSSOExpiry].
//
// Deprecated: Use [WithSSOExpiry].
func Settled(s State, u bus.User) bus.User {
	return WithSSOExpiry(s, u)
}

// EndedBy is the former name of [WithAdminExpiry].
//
// Deprecated: Use [WithAdminExpiry].
func EndedBy(s State, u bus.User, until *time.Time) bus.User {
	return WithAdminExpiry(s, u, until)
}

// GroupRooms is the former name of [GroupMembershipChanges].
//
// Deprecated: Use [GroupMembershipChanges].
func GroupRooms(s State, u bus.User, reduce bool) (out []bus.Membership) {
	return GroupMembershipChanges(s, u, reduce)
}

// KnownSince is the former name of [OldestRecordTime].
//
// Deprecated: Use [OldestRecordTime].
func KnownSince(s State, id bus.RoomID) time.Time {
	return OldestRecordTime(s, id)
}

// EndedShifts is the former name of [State.ExpiredMemberships].
//
// Deprecated: Use [State.ExpiredMemberships].
func (s State) EndedShifts() (out []ExpiredMembership) {
	return s.ExpiredMemberships()
}

// EndsShift is the former name of [State.IsExpiryPending].
//
// Deprecated: Use [State.IsExpiryPending].
func (s State) EndsShift(e ExpiredMembership) bool {
	return s.IsExpiryPending(e)
}

// Interrupted is the former name of [State.InterruptedRotations].
//
// Deprecated: Use [State.InterruptedRotations].
func (s State) Interrupted() (out []UserRevision) {
	return s.InterruptedRotations()
}

// NoUser is the former name of [State.UserNotFoundError].
//
// Deprecated: Use [State.UserNotFoundError].
func (s State) NoUser(k bus.UserKey) error {
	return s.UserNotFoundError(k)
}

// LeftBy is the former name of [State.CountRetiredBy].
//
// Deprecated: Use [State.CountRetiredBy].
func (s State) LeftBy(p Person) int {
	return s.CountRetiredBy(p)
}

// PaidBy is the former name of [State.RoomsChargedTo].
//
// Deprecated: Use [State.RoomsChargedTo].
func (s State) PaidBy(p Person) (rooms []bus.Room) {
	return s.RoomsChargedTo(p)
}

// Reaches is the former name of [Table.HasRevision].
//
// Deprecated: Use [Table.HasRevision].
func (t *Table) Reaches(key string, revision uint64) bool {
	return t.HasRevision(key, revision)
}

// Sum is the former name of [Table.RevisionSum].
//
// Deprecated: Use [Table.RevisionSum].
func (t *Table) Sum() uint64 {
	return t.RevisionSum()
}

// Late is the former name of [Session.StartedEarlier].
//
// Deprecated: Use [Session.StartedEarlier].
func (s Session) Late(by time.Duration) Session {
	return s.StartedEarlier(by)
}

// Assume is the former name of [Session.WithAssumedRights].
//
// Deprecated: Use [Session.WithAssumedRights].
func (s Session) Assume(before *Access) Session {
	return s.WithAssumedRights(before)
}

// NarrowedSince is the former name of [State.MayHaveLostRightSince].
//
// Deprecated: Use [State.MayHaveLostRightSince].
func (s State) NarrowedSince(k bus.UserKey, since time.Time) bool {
	return s.MayHaveLostRightSince(k, since)
}

// NewestUser is the former name of [State.LastUserSequence].
//
// Deprecated: Use [State.LastUserSequence].
func (s State) NewestUser() uint64 {
	return s.LastUserSequence()
}

// UserRecords is the former name of [State.UserRecordCount].
//
// Deprecated: Use [State.UserRecordCount].
func (s State) UserRecords() int {
	return s.UserRecordCount()
}

// Broken is the former name of [State.UnreadableRecords].
//
// Deprecated: Use [State.UnreadableRecords].
func (s State) Broken() []UnreadableRecord {
	return s.UnreadableRecords()
}
