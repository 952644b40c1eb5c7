package client

import (
	"context"
	"time"

	"unibus.internal/bus"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Hear is the former name of [SubscribeOptions].
//
// Deprecated: Use [SubscribeOptions].
type Hear = SubscribeOptions

// Hearing is the former name of [RoomSubscription].
//
// Deprecated: Use [RoomSubscription].
type Hearing = RoomSubscription

// HearingStats is the former name of [SubscriptionStats].
//
// Deprecated: Use [SubscriptionStats].
type HearingStats = SubscriptionStats

// Outgoing is the former name of [OutgoingMessage].
//
// Deprecated: Use [OutgoingMessage].
type Outgoing = OutgoingMessage

// Sending is the former name of [PublishFuture].
//
// Deprecated: Use [PublishFuture].
type Sending = PublishFuture

// Start is the former name of [StartPosition].
//
// Deprecated: Use [StartPosition].
type Start = StartPosition

// RoomStanding is the former name of [RoomKeyStatus].
//
// Deprecated: Use [RoomKeyStatus].
type RoomStanding = RoomKeyStatus

// UserNumber is the former name of [UserFingerprint].
//
// Deprecated: Use [UserFingerprint].
type UserNumber = UserFingerprint

// Rekeyed is the former name of [RekeyResult].
//
// Deprecated: Use [RekeyResult].
type Rekeyed = RekeyResult

// Admitted is the former name of [AdmitResult].
//
// Deprecated: Use [AdmitResult].
type Admitted = AdmitResult

// Inherited is the former name of [InheritResult].
//
// Deprecated: Use [InheritResult].
type Inherited = InheritResult

// SignedIn is the former name of [SSOSession].
//
// Deprecated: Use [SSOSession].
type SignedIn = SSOSession

// FromPlace is the former name of [FromCursor].
//
// Deprecated: Use [FromCursor].
func FromPlace(next uint64, at time.Time) StartPosition { return FromCursor(next, at) }

// Send is the former name of [Room.PublishAsync].
//
// Deprecated: Use [Room.PublishAsync].
func (r *Room) Send(ctx context.Context, o OutgoingMessage) *PublishFuture {
	return r.PublishAsync(ctx, o)
}

// Place is the former name of [Room.Cursor].
//
// Deprecated: Use [Room.Cursor].
func (r *Room) Place(ctx context.Context, from StartPosition) (next uint64, at time.Time, err error) {
	return r.Cursor(ctx, from)
}

// Hidden is the former name of [Room.IsDeleted].
//
// Deprecated: Use [Room.IsDeleted].
func (r *Room) Hidden(ctx context.Context, seq uint64) (bool, error) {
	return r.IsDeleted(ctx, seq)
}

// Asked is the former name of [Message.IsRequest].
//
// Deprecated: Use [Message.IsRequest].
func (m Message) Asked() bool {
	return m.IsRequest()
}

// Finish is the former name of [RoomSubscription.Drain].
//
// Deprecated: Use [RoomSubscription.Drain].
func (r *RoomSubscription) Finish(ctx context.Context) error {
	return r.Drain(ctx)
}

// Together is the former name of [Client.EnableBatching].
//
// Deprecated: Use [Client.EnableBatching].
func (c *Client) Together() {
	c.EnableBatching()
}

// HideMessage is the former name of [Client.DeleteMessage].
//
// Deprecated: Use [Client.DeleteMessage].
func (c *Client) HideMessage(ctx context.Context, id bus.RoomID, seq uint64) (bus.Change, error) {
	return c.DeleteMessage(ctx, id, seq)
}

// Forwards is the former name of [Client.Forwarders].
//
// Deprecated: Use [Client.Forwarders].
func (c *Client) Forwards(ctx context.Context, id bus.RoomID) ([]bus.ForwardInfo, error) {
	return c.Forwarders(ctx, id)
}

// Duty is the former name of [Keys.RekeyIfNeeded].
//
// Deprecated: Use [Keys.RekeyIfNeeded].
func (k *Keys) Duty(ctx context.Context, id bus.RoomID) error {
	return k.RekeyIfNeeded(ctx, id)
}

// Announce is the former name of [Keys.PublishEncryptionKey].
//
// Deprecated: Use [Keys.PublishEncryptionKey].
func (k *Keys) Announce(ctx context.Context) (bus.EncryptionKey, error) {
	return k.PublishEncryptionKey(ctx)
}

// Renew is the former name of [Keys.RotateEncryptionKey].
//
// Deprecated: Use [Keys.RotateEncryptionKey].
func (k *Keys) Renew(ctx context.Context) (bus.EncryptionKey, error) {
	return k.RotateEncryptionKey(ctx)
}

// Number is the former name of [Keys.Fingerprint].
//
// Deprecated: Use [Keys.Fingerprint].
func (k *Keys) Number(ctx context.Context, name string) (UserFingerprint, error) {
	return k.Fingerprint(ctx, name)
}

// Room is the former name of [Keys.RoomStatus].
//
// Deprecated: Use [Keys.RoomStatus].
func (k *Keys) Room(ctx context.Context, id bus.RoomID) (RoomKeyStatus, error) {
	return k.RoomStatus(ctx, id)
}

// Prolonged is the former name of [SSOSession.MarkRefreshed].
//
// Deprecated: Use [SSOSession.MarkRefreshed].
func (s *SSOSession) Prolonged(now, until time.Time) {
	s.MarkRefreshed(now, until)
}

// EndsSoon is the former name of [SSOSession.ExpiresSoon].
//
// Deprecated: Use [SSOSession.ExpiresSoon].
func (s SSOSession) EndsSoon(now time.Time) bool {
	return s.ExpiresSoon(now)
}

// AccessRequests groups the API calls for access requests.
//
// Deprecated: Use [Client.RequestAccess] and the other methods of Client.
type AccessRequests struct{ API *Client }

// Ask calls [Client.RequestAccess].
//
// Deprecated: Use [Client.RequestAccess].
func (a AccessRequests) Ask(ctx context.Context, r bus.AccessRequest) (bus.Change, error) {
	return a.API.RequestAccess(ctx, r)
}

// List calls [Client.AccessRequests].
//
// Deprecated: Use [Client.AccessRequests].
func (a AccessRequests) List(ctx context.Context, id bus.RoomID) ([]bus.AccessRequestInfo, error) {
	return a.API.AccessRequests(ctx, id)
}

// Grant calls [Client.RequestedGrant].
//
// Deprecated: Use [Client.RequestedGrant].
func (a AccessRequests) Grant(ctx context.Context, id bus.RoomID, user string) (bus.MemberGrant, error) {
	return a.API.RequestedGrant(ctx, id, user)
}

// Refuse calls [Client.DenyAccessRequest].
//
// Deprecated: Use [Client.DenyAccessRequest].
func (a AccessRequests) Refuse(ctx context.Context, id bus.RoomID, user string) (bus.Change, error) {
	return a.API.DenyAccessRequest(ctx, id, user)
}

// Accounts groups the API calls for single sign-on.
//
// Deprecated: Use [Client.SignIn] and the other methods of Client.
type Accounts struct{ API *Client }

// Offer calls [Client.SSOOffer].
//
// Deprecated: Use [Client.SSOOffer].
func (a Accounts) Offer(ctx context.Context) (bus.SSOOffer, error) {
	return a.API.SSOOffer(ctx)
}

// SignIn calls [Client.SignIn].
//
// Deprecated: Use [Client.SignIn].
func (a Accounts) SignIn(ctx context.Context, in bus.SignIn) (bus.Change, error) {
	return a.API.SignIn(ctx, in)
}

// SSO calls [Client.SSO].
//
// Deprecated: Use [Client.SSO].
func (a Accounts) SSO(ctx context.Context) (bus.SSO, error) {
	return a.API.SSO(ctx)
}

// SetSSO calls [Client.SetSSO].
//
// Deprecated: Use [Client.SetSSO].
func (a Accounts) SetSSO(ctx context.Context, to bus.SSOSettings) (bus.Change, error) {
	return a.API.SetSSO(ctx, to)
}

// Forward is a handle to the stored state of a forwarder.
//
// Deprecated: Use [Client.Forwarder] and [Client.UpdateForwarder].
type Forward struct {
	api  *Client
	room bus.RoomID
	name bus.HookName
}

// Forward returns a handle to the forwarder with that name, without making a request.
//
// Deprecated: Use [Client.Forwarder] and [Client.UpdateForwarder].
func (c *Client) Forward(id bus.RoomID, name bus.HookName) Forward { return Forward{c, id, name} }

// Read calls [Client.Forwarder].
//
// Deprecated: Use [Client.Forwarder].
func (f Forward) Read(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
	return f.api.Forwarder(ctx, f.room, f.name)
}

// Keep calls [Client.UpdateForwarder].
//
// Deprecated: Use [Client.UpdateForwarder].
func (f Forward) Keep(ctx context.Context, state bus.Forward, revision uint64) (bus.ForwardInfo, time.Time, error) {
	return f.api.UpdateForwarder(ctx, f.room, f.name, state, revision)
}

// RoomAudit calls [Client.RoomAudit].
//
// Deprecated: Use [Client.RoomAudit].
func RoomAudit(
	ctx context.Context, c *Client, id bus.RoomID, q bus.AuditQuery,
) (records []bus.AuditRecord, next string, err error) {
	return c.RoomAudit(ctx, id, q)
}

// AuditBlocks calls [Client.AuditBlocks].
//
// Deprecated: Use [Client.AuditBlocks].
func AuditBlocks(ctx context.Context, c *Client, after uint64) (bus.AuditBlocks, error) {
	return c.AuditBlocks(ctx, after)
}
