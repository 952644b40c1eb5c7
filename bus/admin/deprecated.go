package admin

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// MemberAsk is the former name of [AccessRequestCreate].
//
// Deprecated: Use [AccessRequestCreate].
const MemberAsk = AccessRequestCreate

// MemberRefuse is the former name of [AccessRequestDeny].
//
// Deprecated: Use [AccessRequestDeny].
const MemberRefuse = AccessRequestDeny

// MemberShiftEnd is the former name of [MemberExpire].
//
// Deprecated: Use [MemberExpire].
const MemberShiftEnd = MemberExpire

// AtOnce is the former name of [MaxConcurrentChanges].
//
// Deprecated: Use [MaxConcurrentChanges].
const AtOnce = MaxConcurrentChanges

// UsersAtOnce is the former name of [MaxConcurrentUserChanges].
//
// Deprecated: Use [MaxConcurrentUserChanges].
const UsersAtOnce = MaxConcurrentUserChanges

// StreamsAtOnce is the former name of [MaxConcurrentStreamChanges].
//
// Deprecated: Use [MaxConcurrentStreamChanges].
const StreamsAtOnce = MaxConcurrentStreamChanges

// Several is the former name of [RunConcurrently].
//
// Deprecated: Use [RunConcurrently].
func Several[T any](n, limit int, groupKey func(int) string, do func(int) (T, error), report func(int, T) error) error {
	return RunConcurrently(n, limit, groupKey, do, report)
}

// Link is the former name of [OpenOptions].
//
// Deprecated: Use [OpenOptions].
type Link = OpenOptions

// EndShift is the former name of [Live.ExpireMembership].
//
// Deprecated: Use [Live.ExpireMembership].
func (l *Live) EndShift(ctx context.Context, e access.EndedShift) (bus.Change, error) {
	return l.ExpireMembership(ctx, e)
}

// Contents is the former name of [RoomStorage].
//
// Deprecated: Use [RoomStorage].
type Contents = RoomStorage
