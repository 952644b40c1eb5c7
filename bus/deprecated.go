package bus

import (
	"crypto/x509"
	"time"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// AccessRequestLasts is the former name of [AccessRequestTTL].
//
// Deprecated: Use [AccessRequestTTL].
const AccessRequestLasts = AccessRequestTTL

// MaxAccessFor is the former name of [MaxAccessDuration].
//
// Deprecated: Use [MaxAccessDuration].
const MaxAccessFor = MaxAccessDuration

// For is the former name of [AccessRequest.Duration].
//
// Deprecated: Use [AccessRequest.Duration].
func (r AccessRequest) For() time.Duration {
	return r.Duration()
}

// RekeyWhy is the former name of [RekeyCause].
//
// Deprecated: Use [RekeyCause].
type RekeyWhy = RekeyCause

// Called is the former name of [MemberInfo.DisplayName].
//
// Deprecated: Use [MemberInfo.DisplayName].
func (m MemberInfo) Called() string {
	return m.DisplayName()
}

// NodeServes is the former name of [NodeServing].
//
// Deprecated: Use [NodeServing].
const NodeServes = NodeServing

// NodeAway is the former name of [NodeOutOfService].
//
// Deprecated: Use [NodeOutOfService].
const NodeAway = NodeOutOfService

// NodeSilent is the former name of [NodeUnresponsive].
//
// Deprecated: Use [NodeUnresponsive].
const NodeSilent = NodeUnresponsive

// AskedHeader is the former name of [RequestedHostHeader].
//
// Deprecated: Use [RequestedHostHeader].
const AskedHeader = RequestedHostHeader

// NameHeader is the former name of [HostStatusHeader].
//
// Deprecated: Use [HostStatusHeader].
const NameHeader = HostStatusHeader

// NameUnknown is the former name of [HostUnknown].
//
// Deprecated: Use [HostUnknown].
const NameUnknown = HostUnknown

// NameChanged is the former name of [HostChanged].
//
// Deprecated: Use [HostChanged].
const NameChanged = HostChanged

// RunHeader is the former name of [ProcessIDHeader].
//
// Deprecated: Use [ProcessIDHeader].
const RunHeader = ProcessIDHeader

// BatchAnswers is the former name of [BatchResponses].
//
// Deprecated: Use [BatchResponses].
type BatchAnswers = BatchResponses

// BatchAnswer is the former name of [BatchResponse].
//
// Deprecated: Use [BatchResponse].
type BatchAnswer = BatchResponse

// Owns is the former name of [MemberInfo.IsPermanentOwner].
//
// Deprecated: Use [MemberInfo.IsPermanentOwner].
func (m MemberInfo) Owns() bool {
	return m.IsPermanentOwner()
}

// Giver is the former name of [KeyGiven.RotatedByName].
//
// Deprecated: Use [KeyGiven.RotatedByName].
func (r KeyRotation) Giver() string {
	return r.RotatedByName()
}

// AuditCrowded is the former name of [AuditConnectionLimit].
//
// Deprecated: Use [AuditConnectionLimit].
const AuditCrowded = AuditConnectionLimit

// AuditCrowdedEvery is the former name of [AuditConnectionLimitInterval].
//
// Deprecated: Use [AuditConnectionLimitInterval].
const AuditCrowdedEvery = AuditConnectionLimitInterval

// VerifyWithin is the former name of [AuditVerifyTimeout].
//
// Deprecated: Use [AuditVerifyTimeout].
const VerifyWithin = AuditVerifyTimeout

// Old is the former name of [BlobName.IsLegacyName].
//
// Deprecated: Use [BlobName.IsLegacyName].
func (n BlobName) Old() bool {
	return n.IsLegacyName()
}

// Tip is the former name of [StreamHead].
//
// Deprecated: Use [StreamHead].
type Tip = StreamHead

// HeardMessage is the former name of [ReceivedMessage].
//
// Deprecated: Use [ReceivedMessage].
type HeardMessage = ReceivedMessage

// Heard is the former name of [StoredMessage.ToReceived].
//
// Deprecated: Use [StoredMessage.ToReceived].
func (m StoredMessage) Heard(room RoomID, by Handle, hook HookName, next uint64) ReceivedMessage {
	return m.ToReceived(room, by, hook, next)
}

// Filled is the former name of [Retention.WithDefaults].
//
// Deprecated: Use [Retention.WithDefaults].
func (r Retention) Filled() Retention {
	return r.WithDefaults()
}

// Typed is the former name of [ShellLiteral].
//
// Deprecated: Use [ShellLiteral].
type Typed = ShellLiteral

// Word is the former name of [ShellQuote].
//
// Deprecated: Use [ShellQuote].
func Word(s string) string {
	return ShellQuote(s)
}

// Roots is the former name of [LoadRootCAs].
//
// Deprecated: Use [LoadRootCAs].
func Roots(caFile string) (*x509.CertPool, error) {
	return LoadRootCAs(caFile)
}

// Untrusted is the former name of [CertificateError].
//
// Deprecated: Use [CertificateError].
func Untrusted(address string, err error) *Error {
	return CertificateError(address, err)
}

// Text is the former name of [NormalizeText].
//
// Deprecated: Use [NormalizeText].
func Text(data []byte) []byte {
	return NormalizeText(data)
}

// MemberPart is the former name of [MemberStorageFraction].
//
// Deprecated: Use [MemberStorageFraction].
const MemberPart = MemberStorageFraction

// FullSoon is the former name of [CapacityWarningPeriod].
//
// Deprecated: Use [CapacityWarningPeriod].
const FullSoon = CapacityWarningPeriod

// Soon is the former name of [Limit.IsFullSoon].
//
// Deprecated: Use [Limit.IsFullSoon].
func (l Limit) Soon(now time.Time) bool {
	return l.IsFullSoon(now)
}

// Sample is the former name of [UsageSample].
//
// Deprecated: Use [UsageSample].
type Sample = UsageSample

// FullAt is the former name of [ForecastFull].
//
// Deprecated: Use [ForecastFull].
func FullAt(samples []UsageSample, limit int64) *time.Time {
	return ForecastFull(samples, limit)
}

// ForwardSilence is the former name of [ForwarderTimeout].
//
// Deprecated: Use [ForwarderTimeout].
const ForwardSilence = ForwarderTimeout

// ForwardWorks is the former name of [ForwarderActive].
//
// Deprecated: Use [ForwarderActive].
const ForwardWorks = ForwarderActive

// ForwardStuck is the former name of [ForwarderStalled].
//
// Deprecated: Use [ForwarderStalled].
const ForwardStuck = ForwarderStalled

// ForwardUnheld is the former name of [ForwarderNoWorker].
//
// Deprecated: Use [ForwarderNoWorker].
const ForwardUnheld = ForwarderNoWorker

// Standing is the former name of [Forward.Status].
//
// Deprecated: Use [Forward.Status].
func (f Forward) Standing(seen, now time.Time) string {
	return f.Status(seen, now)
}

// Good is the former name of [Hook.ValidSecrets].
//
// Deprecated: Use [Hook.ValidSecrets].
func (h Hook) Good(now time.Time) []HookSecret {
	return h.ValidSecrets(now)
}

// UnheldKey is the former name of [RandomPublicKey].
//
// Deprecated: Use [RandomPublicKey].
func UnheldKey() UserKey {
	return RandomPublicKey()
}

// Nodes is the former name of [SystemKey].
//
// Deprecated: Use [SystemKey].
func Nodes() UserKey {
	return SystemKey()
}

// NodesHandle is the former name of [SystemHandle].
//
// Deprecated: Use [SystemHandle].
const NodesHandle = SystemHandle

// ServerNonce is the former name of [IsServerNonce].
//
// Deprecated: Use [IsServerNonce].
func ServerNonce(nonce []byte) bool {
	return IsServerNonce(nonce)
}

// LeaveProcessors is the former name of [LimitMaxProcs].
//
// Deprecated: Use [LimitMaxProcs].
func LeaveProcessors(getenv func(string) string) {
	LimitMaxProcs(getenv)
}

// DefaultInvite is the former name of [DefaultInviteTTL].
//
// Deprecated: Use [DefaultInviteTTL].
const DefaultInvite = DefaultInviteTTL

// MinInvite is the former name of [MinInviteTTL].
//
// Deprecated: Use [MinInviteTTL].
const MinInvite = MinInviteTTL

// MaxInvite is the former name of [MaxInviteTTL].
//
// Deprecated: Use [MaxInviteTTL].
const MaxInvite = MaxInviteTTL

// ReaderPayload is the former name of [MaxReaderPayload].
//
// Deprecated: Use [MaxReaderPayload].
const ReaderPayload = MaxReaderPayload

// Gone is the former name of [Room.MustPurge].
//
// Deprecated: Use [Room.MustPurge].
func (r Room) Gone() bool {
	return r.MustPurge()
}

// Reserves is the former name of [Room.ReservedBytes].
//
// Deprecated: Use [Room.ReservedBytes].
func (r Room) Reserves() int64 {
	return r.ReservedBytes()
}

// Lasting is the former name of [Membership.PermanentRole].
//
// Deprecated: Use [Membership.PermanentRole].
func (m Membership) Lasting() RoomRole {
	return m.PermanentRole()
}

// Listed is the former name of [Consent.WithNonNilLists].
//
// Deprecated: Use [Consent.WithNonNilLists].
func (c *Consent) Listed() Consent {
	return c.WithNonNilLists()
}

// MaxHidden is the former name of [MaxDeletedSetBytes].
//
// Deprecated: Use [MaxDeletedSetBytes].
const MaxHidden = MaxDeletedSetBytes

// BySSO is the former name of [SSOActor].
//
// Deprecated: Use [SSOActor].
const BySSO = SSOActor

// DefaultSignIn is the former name of [DefaultSignInTTL].
//
// Deprecated: Use [DefaultSignInTTL].
const DefaultSignIn = DefaultSignInTTL

// Renews is the former name of [SSOSettings.NeedsRefresh].
//
// Deprecated: Use [SSOSettings.NeedsRefresh].
func (s SSOSettings) Renews() bool {
	return s.NeedsRefresh()
}

// Of is the former name of [Account.BelongsTo].
//
// Deprecated: Use [Account.BelongsTo].
func (a Account) Of(s SSOSettings) bool {
	return a.BelongsTo(s)
}

// End is the former name of [Account.Expiry].
//
// Deprecated: Use [Account.Expiry].
func (a Account) End(s SSOSettings) time.Time {
	return a.Expiry(s)
}

// Newest is the former name of [Account.LastTokenTime].
//
// Deprecated: Use [Account.LastTokenTime].
func (a Account) Newest() time.Time {
	return a.LastTokenTime()
}

// FeedTip is the former name of [StreamHeadSubject].
//
// Deprecated: Use [StreamHeadSubject].
func FeedTip(room RoomID) string {
	return StreamHeadSubject(room)
}

// OwnInbox is the former name of [IsOwnInbox].
//
// Deprecated: Use [IsOwnInbox].
func OwnInbox(user UserKey, subject string) bool {
	return IsOwnInbox(user, subject)
}

// NoticeCrowded is the former name of [NoticeConnectionLimit].
//
// Deprecated: Use [NoticeConnectionLimit].
const NoticeCrowded = NoticeConnectionLimit

// Beginning is the former name of [Truncate].
//
// Deprecated: Use [Truncate].
func Beginning(s string, limit int) string {
	return Truncate(s, limit)
}

// Beat is the former name of [UntilNextTick].
//
// Deprecated: Use [UntilNextTick].
func Beat(began time.Time, every time.Duration) time.Duration {
	return UntilNextTick(began, every)
}

// NextBeat is the former name of [NextTick].
//
// Deprecated: Use [NextTick].
func NextBeat(began time.Time, every time.Duration) <-chan time.Time {
	return NextTick(began, every)
}

// NoUserName is the former name of [InvalidUserNameError].
//
// Deprecated: Use [InvalidUserNameError].
func NoUserName(s string) error {
	return InvalidUserNameError(s)
}

// MayBear is the former name of [CheckReservedHandle].
//
// Deprecated: Use [CheckReservedHandle].
func MayBear(h Handle, byOps bool) error {
	return CheckReservedHandle(h, byOps)
}

// Share is the former name of [QuotaUsage].
//
// Deprecated: Use [QuotaUsage].
type Share = QuotaUsage

// MaxBudget is the former name of [MaxQuotaMultiplier].
//
// Deprecated: Use [MaxQuotaMultiplier].
const MaxBudget = MaxQuotaMultiplier
