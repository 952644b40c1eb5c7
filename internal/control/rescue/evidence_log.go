package rescue

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/doctoruser"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file removes from a backup's records the access that later entries of the audit log have, or may have, taken away.

const (
	logPageSize = 500
	// maxOutcomeDelay is how long after a change its outcome can be logged. The writer first waits for the other nodes.
	maxOutcomeDelay = time.Minute
)

// ReadLog sets e.Log to the access changes between two times. A zero until means no end. It leaves e unchanged if the
// cluster has lost the log.
func (e *Evidence) ReadLog(ctx context.Context, nc *nats.Conn, since, until time.Time) error {
	log, err := stream.Find(ctx, stream.JetStream(nc), stream.Access)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	}
	if err != nil {
		return bus.E(bus.Unavailable, "cannot read the audit log, which may contain later revocations: %w", err).WithHint("unibusctl cluster status")
	}
	e.LogCreated = log.CachedInfo().Created

	query := bus.AuditQuery{Access: true, Since: since.Add(-maxOutcomeDelay), Until: until, Limit: logPageSize}
	for {
		page, next, err := audit.Read(ctx, nc, query, nil /* no users to resolve */)
		if err != nil {
			return fmt.Errorf("cannot read the audit log, which may contain later revocations: %w", err)
		}
		for _, r := range page {
			if r.Instance == audit.RestoreChain {
				r.Revision = 0 // it is from an earlier users stream, so only its time can be compared
			}
			e.Log = append(e.Log, r.AuditEntry)
		}
		if next == "" {
			return nil
		}
		query.After = next
	}
}

// logPosition is the time of a copy of the users stream, and its newest revision.
type logPosition struct {
	at       time.Time
	revision uint64
}

// includes reports whether the copy contains the change that entry describes. Revisions decide where they can, because
// the times come from different clocks. They start again in a cluster that was rebuilt, and so does its log.
func (p logPosition) includes(entry bus.AuditEntry, logCreated time.Time) bool {
	if entry.Revision == 0 || logCreated.After(p.at) {
		return entry.At.Before(p.at)
	}
	return entry.Revision <= p.revision && entry.At.Before(p.at.Add(maxOutcomeDelay))
}

// applyLog ends the access that the entries of e.Log after the position known may have removed. A change that
// is logged as failed may still have been stored, so it counts unless the records are known to be current.
func (records accessRecords) applyLog(e Evidence, known logPosition, isCurrent bool) (ended []EndedAccess) {
	for _, entry := range e.Log {
		if (isCurrent && entry.Result == "failed") || known.includes(entry, e.LogCreated) {
			continue
		}
		if what := records.applyEntry(entry); what != "" {
			ended = append(ended, EndedAccess{what, fmt.Sprintf("the audit log has %s at %s", entry.Action, formatTime(&entry.At))})
		}
	}
	return ended
}

// applyEntry ends the access that an audit entry may have removed, and describes the result. It returns "" if it changed
// nothing.
//
// Where the entry doesn't say exactly what remains, the user is suspended or the record is left out, so that an admin
// can repeat the change. Workload logins need nothing, because no restore brings them back.
func (records accessRecords) applyEntry(entry bus.AuditEntry) string {
	user, _ := bus.ParseUserKey(entry.User) // the zero key has no records
	switch entry.Action {
	case audit.UserRevoke, audit.UserRotate, audit.InviteReclaim, audit.HookRevoke:
		return records.revoke(user.Hex(), entry.At)
	case audit.UserSignIn:
		if entry.User != entry.Actor && strings.Contains(entry.Detail, audit.SignInReplacesKey) {
			return records.revoke(user.Hex(), entry.At)
		}
		return records.suspend(user, entry.At)
	case audit.UserSuspend, audit.UserSet, audit.UserExpire, audit.AccountRevoke, audit.HookRenew, audit.HookEndOldSecret:
		return records.suspend(user, entry.At)
	case audit.AccountGrant:
		if strings.Contains(entry.Detail, "; narrower") {
			return records.suspend(user, entry.At)
		}
	case audit.TokenRevoke, audit.TokenRotate:
		return records.revokeToken(user, subjectOf(entry))
	case audit.MemberSet, audit.MemberRemove:
		if u, isUser := userIn(records[user.Hex()]); isUser {
			return records.leaveOut(access.MemberKey(entry.Room, user), fmt.Sprintf("the membership of %s in room %s", u.Handle, entry.Room))
		}
	case audit.RoomArchive:
		return records.archive(entry.Room, entry.At)
	case audit.InviteWithdraw, audit.InviteRenew:
		return records.closeInvite(subjectOf(entry))
	case audit.IssuerSet, audit.IssuerRemove:
		return records.leaveOut(access.IssuerRecordKey(bus.IssuerName(subjectOf(entry))), "issuer "+subjectOf(entry))
	case audit.SSOSet:
		return records.leaveOut(access.SSOKey, "single sign-on")
	}
	return ""
}

// subjectOf returns the ID or name in a detail such as "token 0123abcd, for account shop".
func subjectOf(entry bus.AuditEntry) string {
	words := strings.FieldsFunc(entry.Detail, func(r rune) bool { return strings.ContainsRune(" ,;", r) })
	if len(words) < 2 {
		return ""
	}
	return words[1]
}

func (records accessRecords) setValue(key string, value any) {
	r := records[key]
	r.Value, _ = json.Marshal(value) // can't fail for a value that was just decoded
	records[key] = r
}

func (records accessRecords) revoke(key string, at time.Time) string {
	u, isUser := userIn(records[key])
	if !isUser || u.Status == bus.Revoked {
		return ""
	}
	records[key] = revokedRecord(records[key], u, at.UTC().Truncate(time.Millisecond))
	return fmt.Sprintf("the key of %s is revoked", u.Handle)
}

func (records accessRecords) suspend(key bus.UserKey, at time.Time) string {
	u, isUser := userIn(records[key.Hex()])
	if !isUser || u.Status != bus.Active || doctoruser.Is(*u) {
		return ""
	}
	u.Status = bus.Suspended
	u.InterruptedAt = &at
	records.setValue(key.Hex(), u)
	return fmt.Sprintf("%s is suspended", u.Handle)
}

func (records accessRecords) revokeToken(key bus.UserKey, id string) string {
	u, isUser := userIn(records[key.Hex()])
	if !isUser {
		return ""
	}
	tokens := slices.Clone(u.LoginTokens())
	i := slices.IndexFunc(tokens, func(t record.LoginToken) bool { return t.ID == id && t.Ended != bus.TokenRevoked })
	if i < 0 {
		return ""
	}
	tokens[i].Ended = bus.TokenRevoked
	records.setValue(key.Hex(), u.WithLoginTokens(tokens))
	return fmt.Sprintf("login token %s of %s is revoked", id, u.Handle)
}

func (records accessRecords) archive(id bus.RoomID, at time.Time) string {
	r := records[access.RoomKey(id)]
	r.Key = string(id)
	room, err := access.DecodeRoom(r)
	if err != nil || room.Status != bus.RoomActive {
		return ""
	}
	room.Status = bus.RoomArchived
	room.ArchivedAt = &at
	records.setValue(access.RoomKey(id), room)
	return fmt.Sprintf("room %s is archived", id)
}

func (records accessRecords) closeInvite(id string) string {
	invite, err := access.DecodeInvite(records[access.InviteKey(id)])
	if err != nil || invite.Secret == "" {
		return ""
	}
	invite.Secret = ""
	records.setValue(access.InviteKey(id), invite)
	return fmt.Sprintf("invite %s admits nobody", id)
}

func (records accessRecords) leaveOut(key, what string) string {
	if records[key].Value == nil {
		return ""
	}
	delete(records, key)
	return what + " is left out"
}
