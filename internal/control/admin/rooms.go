package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
)

// RoomStorage creates and deletes the messages and files of rooms. They are in the NATS account BUS, and the records of
// the rooms are in the account CTRL.
type RoomStorage interface {
	// Ensure creates the stream of a durable room, or sets its limits to retention. A new stream skips the sequence numbers in
	// hidden, those of deleted messages. Ensure returns ErrLater if only a membership service can do the work; that service
	// does it when it sees the room's record.
	Ensure(ctx context.Context, id bus.RoomID, retention bus.Retention, hidden bus.Sequences) error
	// Purge removes the messages and files of an archived room. It may be repeated.
	Purge(ctx context.Context, id bus.RoomID) error
	// Erase removes one message of a durable room and overwrites its bytes. offline lists the nodes that may still have the
	// message on disk. Erase is idempotent.
	Erase(ctx context.Context, id bus.RoomID, seq uint64) (offline []string, err error)
	// Oldest returns the lowest sequence that a message of a durable room can have on
	// any node, or 0 if that is unknown.
	Oldest(ctx context.Context, id bus.RoomID) uint64
}

// ErrLater is returned by RoomStorage.Ensure if it leaves the work to a membership service, which does it later.
var ErrLater = errors.New("left to a membership service")

// ensureStream creates the stream of a durable room, or sets its limits to retention. hidden lists the room's deleted
// messages. If the work is left to a membership service, done is false and there is no error.
func (l *Live) ensureStream(
	ctx context.Context, id bus.RoomID, retention bus.Retention, hidden bus.Sequences,
) (done bool, err error) {
	err = l.Contents.Ensure(ctx, id, retention, hidden)
	if errors.Is(err, ErrLater) {
		return false, nil
	}
	return err == nil, err
}

// Rooms returns one page of rooms, sorted by ID: all rooms if q.All is set, and otherwise those that the caller is in.
// next is the cursor for the next page, and is empty at the end.
func (l *Live) Rooms(_ context.Context, q bus.RoomQuery) (rooms []bus.RoomInfo, next string, err error) {
	if q.After != "" {
		if _, err := bus.ParseRoomID(q.After); err != nil {
			return nil, "", errInvalidCursor
		}
	}

	var ids []bus.RoomID
	if q.All {
		for id := range access.RoomIDsAfter(l.View.State(), bus.RoomID(q.After)) {
			if len(ids) > cmp.Or(q.Limit, defaultPageSize) { // one more than fits shows that another page follows
				break
			}
			ids = append(ids, id)
		}
	} else {
		for _, m := range l.View.State().MembershipsOf(l.caller.Key) {
			if m.Status == bus.Present {
				ids = append(ids, m.Room)
			}
		}
	}

	slices.Sort(ids)
	page, next := paginate(ids, q.Limit, q.After, func(id bus.RoomID) string { return string(id) })
	rooms = make([]bus.RoomInfo, 0, len(page))
	for _, id := range page {
		if r, ok := access.RoomInfo(l.View.State(), id); ok {
			rooms = append(rooms, r)
		}
	}
	return rooms, next, nil
}

// AllRooms returns all rooms that q selects, without pages.
func (l *Live) AllRooms(ctx context.Context, q bus.RoomQuery) ([]bus.RoomInfo, error) {
	q.Limit = math.MaxInt
	rooms, _, err := l.Rooms(ctx, q)
	return rooms, err
}

func (l *Live) roomInfo(id bus.RoomID) (bus.RoomInfo, error) {
	r, ok := access.RoomInfo(l.View.State(), id)
	if !ok {
		return bus.RoomInfo{}, bus.E(bus.NotFound, "no room %s", id).WithRoomReason(bus.ReasonNoRoom, id).
			WithHint("unibusctl room list")
	}
	return r, nil
}

// Room returns one room with its members.
func (l *Live) Room(_ context.Context, id bus.RoomID) (bus.RoomDetail, error) {
	r, err := l.roomInfo(id)
	if err != nil {
		return bus.RoomDetail{}, err
	}
	return bus.RoomDetail{RoomInfo: r, Members: access.MemberInfos(l.View.State(), id, false)}, nil
}

// Members lists the members of a room, including former ones if includeFormer is set.
func (l *Live) Members(_ context.Context, id bus.RoomID, includeFormer bool) ([]bus.MemberInfo, error) {
	if _, err := l.roomInfo(id); err != nil {
		return nil, err
	}
	return access.MemberInfos(l.View.State(), id, includeFormer), nil
}

// createStream creates the stream of a new durable room. If it did, it sets opts.Begun, so that the room's record says
// that the stream exists. Call it before writing that record; in the reverse order, an interruption could leave a room
// that stores nothing.
//
// precheck must return an error if the Store would reject the room's owner. A stream without a room reserves its space
// permanently, so a user could otherwise use up the storage with rejected rooms.
func (l *Live) createStream(ctx context.Context, id bus.RoomID, opts *bus.RoomOptions, precheck func() error) (err error) {
	// Do nothing if the room exists, which the Store will reject, or if it needs no stream. If l.Contents is nil, the
	// membership services create the stream instead.
	if _, _, exists := l.View.State().Room(id); exists || !opts.Durable || l.Contents == nil {
		return nil
	}
	if err := precheck(); err != nil {
		return err
	}

	opts.Begun, err = l.ensureStream(ctx, id, opts.Retention, "" /* no deleted messages */)
	return err
}

// CreateRoom creates a room, and first its stream if it is durable. The owner defaults to the caller.
func (l *Live) CreateRoom(ctx context.Context, room bus.NewRoom) (bus.Change, error) {
	owner := l.caller.Key
	if room.Owner != "" {
		u, _, err := l.View.State().Find(room.Owner)
		if err != nil {
			return bus.Change{}, err
		}
		owner = u.Key
	}

	return l.Change(ctx, audit.RoomCreate, bus.AuditEntry{User: owner.NKey(), Room: room.Room}, func() (change.Result, error) {
		if err := room.Validate(); err != nil {
			return change.Result{}, err
		}

		if err := l.createStream(ctx, room.Room, &room.RoomOptions, func() error { return l.Store.MayOwnRoom(owner) }); err != nil {
			return change.Result{}, err
		}
		return l.Store.CreateRoom(ctx, room.Room, owner, room.RoomOptions)
	})
}

// ImportRoom creates a room imported from another system, without members.
func (l *Live) ImportRoom(ctx context.Context, room change.ImportedRoom) (bus.Change, error) {
	return l.Change(ctx, audit.RoomImport, bus.AuditEntry{User: room.Creator.NKey(), Room: room.ID}, func() (change.Result, error) {
		if !room.Archived {
			checkCreatorExists := func() error { _, _, err := l.View.State().Find(room.Creator.Hex()); return err }
			if err := l.createStream(ctx, room.ID, &room.RoomOptions, checkCreatorExists); err != nil {
				return change.Result{}, err
			}
		}
		return l.Store.ImportRoom(ctx, room)
	})
}

// PatchRoom changes the settings of a room, such as its description or retention.
func (l *Live) PatchRoom(ctx context.Context, id bus.RoomID, patch bus.RoomPatch) (bus.Change, error) {
	return l.Record(ctx, audit.RoomSet, bus.AuditEntry{Room: id}, func() (bus.Change, error) {
		current, _, _ := l.View.State().Room(id)
		target, err := patch.Apply(current)
		isValid := err == nil && change.CheckMakeDurable(l.View.State(), current, patch) == nil // or else the Store rejects it

		becomesDurable := target.Durable && !current.Durable
		changesStream := current.Status == bus.RoomActive && (patch.Retention != nil || becomesDurable)
		managesStreams := l.Contents != nil
		if isValid && changesStream && managesStreams {
			return l.patchRoomAndStream(ctx, current, target, patch)
		}
		return l.toChange(l.Store.PatchRoom(ctx, id, patch))
	})
}

// patchRoomAndStream applies patch, which turns the room current into target, to its record and its JetStream stream.
// The record must never promise more than the stream can hold. So it raises the stream's limits, writes the record, and
// only then sets the stream's final limits, which may be lower.
func (l *Live) patchRoomAndStream(ctx context.Context, current, target bus.Room, patch bus.RoomPatch) (bus.Change, error) {
	// This comes first because it can fail, if the servers lack the space or a node is down. With a record that
	// promised too much, a service that starts later would not store the room's messages.
	if err := l.enlargeStream(ctx, current, target); err != nil {
		return bus.Change{}, err
	}

	result, writeErr := l.toChange(l.Store.PatchRoom(ctx, current.ID, patch))
	if bus.CodeOf(writeErr) == bus.Unavailable {
		// The write may have succeeded although the view doesn't show it yet. Lowering the limits could then delete messages.
		return result, writeErr
	}

	// Make the stream match the record. If the write failed, the target is the record as it is stored, which undoes the
	// enlargement. The stored record also wins if another request has changed it since, because that request may have
	// raised a limit.
	stored, revision, _ := l.View.State().Room(current.ID)
	if writeErr != nil || revision > result.Revision {
		target = stored
		if !target.Durable { // the room didn't become durable; keep any new stream for the next attempt
			return result, writeErr
		}
	}
	_, streamErr := l.ensureStream(ctx, current.ID, target.Retention, target.Hidden)
	return result, cmp.Or(writeErr, streamErr)
}

// enlargeStream enlarges or creates a room's stream if target needs more space than current, or if any limit of the
// existing stream goes up. It lowers no limit.
func (l *Live) enlargeStream(ctx context.Context, current, target bus.Room) error {
	interim := withHigherLimits(current.Retention, target.Retention) // for each limit, the higher of the old and new values
	needsMoreSpace := target.ReservedBytes() > current.ReservedBytes()
	raisesLimit := current.Durable && interim != current.Retention
	if !needsMoreSpace && !raisesLimit {
		return nil
	}

	if becomesDurable := target.Durable && !current.Durable; becomesDurable {
		// Even if this is to be a job room, create an ordinary stream for now. Conversion to a job stream can't be
		// undone, and the write of the record may still fail.
		interim = target.Retention
		interim.Jobs = false
	}
	_, err := l.ensureStream(ctx, current.ID, interim, current.Hidden)
	return err
}

// withHigherLimits returns a copy of current in which each limit is raised to that of next, if next keeps more
// messages.
func withHigherLimits(current, next bus.Retention) bus.Retention {
	higher := func(a, b int64) int64 {
		if a == 0 || b == 0 { // no limit
			return 0
		}
		return max(a, b)
	}

	current.MaxAgeSeconds = higher(current.MaxAgeSeconds, next.MaxAgeSeconds)
	current.MaxMessages = higher(current.MaxMessages, next.MaxMessages)
	if next.WithDefaults().MaxBytes > current.WithDefaults().MaxBytes {
		current.MaxBytes = next.MaxBytes
	}
	return current
}

// ArchiveRoom closes a room permanently. If purge is true, it also deletes the room's messages and files. After an
// error the room may be archived although some of those remain. The membership services delete them later.
func (l *Live) ArchiveRoom(ctx context.Context, id bus.RoomID, purge bool) (bus.Change, error) {
	detail := "messages keep"
	if purge {
		detail = "messages purge"
	}

	return l.Record(ctx, audit.RoomArchive, bus.AuditEntry{Room: id, Detail: detail}, func() (bus.Change, error) {
		c, err := l.toChange(l.Store.ArchiveRoom(ctx, id, purge))
		if err != nil || !purge || l.Contents == nil {
			return c, err
		}
		return c, l.Contents.Purge(ctx, id)
	})
}

// PurgeDue marks an archived room as purged once its retention period has passed. The membership services delete the
// messages and files.
func (l *Live) PurgeDue(ctx context.Context, r bus.Room) (bus.Change, error) {
	retention := time.Duration(r.Retention.ArchivedSeconds) * time.Second
	entry := bus.AuditEntry{Room: r.ID, Detail: fmt.Sprintf("messages purge, as the room says: %s after it was archived", retention)}
	return l.Record(ctx, audit.RoomPurge, entry, func() (bus.Change, error) { return l.toChange(change.PurgeDue(ctx, l.Store, r.ID)) })
}

// maxEraseDelay is how long the servers' Raft logs can still contain an erased message. The servers compact these logs
// every two to three minutes.
const maxEraseDelay = 5 * time.Minute

// DeleteMessage deletes message seq from a durable room. It first marks the message as deleted in the room's record, so that no
// node returns it any more, and then erases its bytes. If this call does not erase them, the membership services do so later.
func (l *Live) DeleteMessage(ctx context.Context, id bus.RoomID, seq uint64) (bus.Change, error) {
	return l.Record(ctx, audit.RoomHide, bus.AuditEntry{Room: id, Detail: fmt.Sprintf("message %d", seq)},
		func() (bus.Change, error) {
			result, err := l.toChange(l.Store.HideMessage(ctx, id, seq, 0 /* keep all deletion marks */))

			// A conflict may mean that the room's list of deleted messages is full. Try again, dropping the entries for
			// messages that are older than the oldest stored one.
			if bus.CodeOf(err) == bus.Conflict && l.Contents != nil {
				result, err = l.toChange(l.Store.HideMessage(ctx, id, seq, l.Contents.Oldest(ctx, id)))
			}
			if err != nil || l.Contents == nil { // without Contents, the membership services erase it
				return result, err
			}

			// Erase the bytes, and record the nodes that were offline and may still have them. Only if there are none,
			// promise a time by which the bytes are gone.
			offline, err := l.Contents.Erase(ctx, id, seq)
			if err != nil {
				return result, err
			}
			result.UnerasedOn, err = l.Store.MarkUnerased(ctx, id, seq, offline)
			if err != nil {
				return result, err
			}
			if len(result.UnerasedOn) == 0 {
				result.GoneBy = new(l.timestamp().Add(maxEraseDelay))
			}
			return result, nil
		})
}

// SetMember adds a user to an unencrypted room permanently, or changes their role there. See AdmitMember for other grants.
func (l *Live) SetMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, error) {
	return l.AdmitMember(ctx, id, user, bus.MemberGrant{Role: role})
}

// AdmitMember adds a user to a room or changes their role there, with or without an expiry.
func (l *Live) AdmitMember(ctx context.Context, id bus.RoomID, user string, grant bus.MemberGrant) (bus.Change, error) {
	detail := "role " + string(grant.Role)
	if grant.ExpiresAt != nil {
		detail += " until " + grant.ExpiresAt.UTC().Format(time.RFC3339)
	}
	if grant.Afterwards != "" {
		detail += " then " + string(grant.Afterwards)
	}
	if grant.Topics != nil || grant.AllTopics {
		detail += ", " + grant.Topics.String()
	}
	if grant.Replace {
		detail += ", replacing all earlier roles"
	}

	return l.changeMember(ctx, audit.MemberSet, id, user, detail, func(k bus.UserKey) (change.Result, error) {
		return l.Store.AdmitMember(ctx, id, k, grant)
	})
}

// AcceptRoom accepts the caller's invitation to a room.
func (l *Live) AcceptRoom(ctx context.Context, id bus.RoomID) (bus.Change, error) {
	return l.Change(ctx, audit.MemberAccept, bus.AuditEntry{User: l.caller.Key.NKey(), Room: id}, func() (change.Result, error) {
		return l.Store.AcceptRoom(ctx, id, l.caller.Key)
	})
}

// RemoveMember removes a user from a room.
func (l *Live) RemoveMember(ctx context.Context, id bus.RoomID, user string) (bus.Change, error) {
	return l.changeMember(ctx, audit.MemberRemove, id, user, "", func(k bus.UserKey) (change.Result, error) {
		return l.Store.RemoveMember(ctx, id, k)
	})
}

// ExpireMembership records that a temporary membership has expired, and confirms that no service uses it any more.
func (l *Live) ExpireMembership(ctx context.Context, e access.ExpiredMembership) (bus.Change, error) {
	entry := bus.AuditEntry{User: e.User.NKey(), Room: e.Room, Detail: "at " + e.At.UTC().Format(time.RFC3339)}
	return l.Change(ctx, audit.MemberExpire, entry, func() (change.Result, error) { return l.Store.ExpireMembership(ctx, e) })
}

// changeMember resolves user, a username or key, calls do with the user's key, and audits the change to their
// membership in room id. It returns an error without calling do if the room or the user doesn't exist.
func (l *Live) changeMember(
	ctx context.Context, action string, id bus.RoomID, user, detail string, do func(bus.UserKey) (change.Result, error),
) (bus.Change, error) {
	state := l.View.State()
	if _, _, exists := state.Room(id); !exists {
		return bus.Change{}, change.RoomNotFoundError(id)
	}
	u, _, err := state.Find(user)
	if err != nil {
		return bus.Change{}, err
	}

	return l.Change(ctx, action, bus.AuditEntry{User: u.Key.NKey(), Room: id, Detail: detail},
		func() (change.Result, error) { return do(u.Key) })
}
