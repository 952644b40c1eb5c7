package change

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// AskForAccess is the former name of [RequestAccess].
//
// Deprecated: Use [RequestAccess].
func AskForAccess(ctx context.Context, s *Store, k bus.UserKey, r bus.AccessRequest) (Result, error) {
	return RequestAccess(ctx, s, k, r)
}

// RefuseAccess is the former name of [DenyAccess].
//
// Deprecated: Use [DenyAccess].
func RefuseAccess(ctx context.Context, s *Store, id bus.RoomID, k bus.UserKey) (Result, error) {
	return DenyAccess(ctx, s, id, k)
}

// HoldRoom is the former name of [SetReservedBytes].
//
// Deprecated: Use [SetReservedBytes].
func HoldRoom(ctx context.Context, s *Store, id bus.RoomID, bytes int64) error {
	return SetReservedBytes(ctx, s, id, bytes)
}

// MayGrow is the former name of [CheckMakeDurable].
//
// Deprecated: Use [CheckMakeDurable].
func MayGrow(state access.State, oldRoom bus.Room, p bus.RoomPatch) error {
	return CheckMakeDurable(state, oldRoom, p)
}

// Fill is the former name of [Attempt.ChargeQuota].
//
// Deprecated: Use [Attempt.ChargeQuota].
func (a *Attempt) Fill(bucket string, records, size int) error {
	return a.ChargeQuota(bucket, records, size)
}

// Swept is the former name of [DisconnectResult].
//
// Deprecated: Use [DisconnectResult].
type Swept = DisconnectResult

// KeepForward is the former name of [SaveForwarder].
//
// Deprecated: Use [SaveForwarder].
func KeepForward(ctx context.Context, s *Store, f bus.Forward, revision uint64) (bus.ForwardInfo, error) {
	return SaveForwarder(ctx, s, f, revision)
}

// Forward is the former name of [LoadForwarder].
//
// Deprecated: Use [LoadForwarder].
func Forward(ctx context.Context, s *Store, room bus.RoomID, user bus.UserKey, name bus.HookName) (bus.ForwardInfo, error) {
	return LoadForwarder(ctx, s, room, user, name)
}

// Forwards is the former name of [ListForwarders].
//
// Deprecated: Use [ListForwarders].
func Forwards(ctx context.Context, s *Store) ([]bus.ForwardInfo, error) {
	return ListForwarders(ctx, s)
}

// InviterGone is the former name of [InvalidInviterReason].
//
// Deprecated: Use [InvalidInviterReason].
func InviterGone(state access.State, createdBy string) string {
	return InvalidInviterReason(state, createdBy)
}

// EndShift is the former name of [Store.ExpireMembership].
//
// Deprecated: Use [Store.ExpireMembership].
func (s *Store) EndShift(ctx context.Context, e access.EndedShift) (Result, error) {
	return s.ExpireMembership(ctx, e)
}

// Measured is the former name of [Store.SetStreamHealth].
//
// Deprecated: Use [Store.SetStreamHealth].
func (s *Store) Measured(at time.Time, reports []stream.Health) {
	s.SetStreamHealth(at, reports)
}

// Remains is the former name of [Store.AccessLossImpact].
//
// Deprecated: Use [Store.AccessLossImpact].
func (s *Store) Remains(ctx context.Context, oldUser bus.User, room bus.RoomID) *bus.Remains {
	return s.AccessLossImpact(ctx, oldUser, room)
}

// Returning is the former name of [BeginUnpurge].
//
// Deprecated: Use [BeginUnpurge].
func Returning(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return BeginUnpurge(ctx, s, id)
}

// Returned is the former name of [FinishUnpurge].
//
// Deprecated: Use [FinishUnpurge].
func Returned(ctx context.Context, s *Store, id bus.RoomID) (Result, error) {
	return FinishUnpurge(ctx, s, id)
}

// Unerased is the former name of [Store.MarkUnerased].
//
// Deprecated: Use [Store.MarkUnerased].
func (s *Store) Unerased(ctx context.Context, id bus.RoomID, seq uint64, nodes []string) ([]string, error) {
	return s.MarkUnerased(ctx, id, seq, nodes)
}

// Refilled is the former name of [Store.MarkRefilled].
//
// Deprecated: Use [Store.MarkRefilled].
func (s *Store) Refilled(ctx context.Context, node string) error {
	return s.MarkRefilled(ctx, node)
}

// NoRoom is the former name of [RoomNotFoundError].
//
// Deprecated: Use [RoomNotFoundError].
func NoRoom(id bus.RoomID) *bus.Error {
	return RoomNotFoundError(id)
}

// NotDurable is the former name of [NotDurableError].
//
// Deprecated: Use [NotDurableError].
func NotDurable(id bus.RoomID) *bus.Error {
	return NotDurableError(id)
}

// Answer is the former name of [ToChange].
//
// Deprecated: Use [ToChange].
func Answer(res Result, err error) (bus.Change, error) {
	return ToChange(res, err)
}

// Vanish is the former name of [WriteTombstones].
//
// Deprecated: Use [WriteTombstones].
func Vanish(ctx context.Context, s *Store, bucket string, keys []string) error {
	return WriteTombstones(ctx, s, bucket, keys)
}

// Reappear is the former name of [RestoreRecord].
//
// Deprecated: Use [RestoreRecord].
func Reappear(ctx context.Context, s *Store, bucket string, r stream.Record) error {
	return RestoreRecord(ctx, s, bucket, r)
}

// Gone is the former name of [IsTombstone].
//
// Deprecated: Use [IsTombstone].
func Gone(m *stream.Message) bool {
	return IsTombstone(m)
}

// KeepUsage is the former name of [SaveUsage].
//
// Deprecated: Use [SaveUsage].
func KeepUsage(ctx context.Context, s *Store, u Usage) error {
	return SaveUsage(ctx, s, u)
}

// Usages is the former name of [LoadUsageHistory].
//
// Deprecated: Use [LoadUsageHistory].
func Usages(ctx context.Context, s *Store) (out []Usage, err error) {
	return LoadUsageHistory(ctx, s)
}

// Filled is the former name of [LastStreamHealth].
//
// Deprecated: Use [LastStreamHealth].
func Filled(s *Store) []stream.Health {
	return LastStreamHealth(s)
}

// Finishes is the former name of [QuotaExempt].
//
// Deprecated: Use [QuotaExempt].
type Finishes = QuotaExempt

// RotateUserInto is the former name of [Store.RotateUserWithAdmissions].
//
// Deprecated: Use [Store.RotateUserWithAdmissions].
func (s *Store) RotateUserInto(ctx context.Context, from, to bus.UserKey, admissions map[bus.RoomID][]byte) (Result, error) {
	return s.RotateUserWithAdmissions(ctx, from, to, admissions)
}
