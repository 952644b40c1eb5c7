package backup

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/history"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
)

// This file takes one room out of a backup: into the cluster, or into a directory.

// holds returns what the backup has of a room.
func (r *Restorable) holds(id bus.RoomID) (*RoomContents, error) {
	i := slices.IndexFunc(r.rooms, func(c *RoomContents) bool { return c.Room == id })
	if i < 0 {
		return nil, bus.E(bus.NotFound, "%s has no messages and no files of room %s", r.path, id).WithHint("an older backup")
	}
	return r.rooms[i], nil
}

// RestoreRoom writes what the cluster lacks of the messages and files of one room, and no
// record of a user, member or other room. A purged room gets them back, and stays archived:
// its last members can read it again. What somebody has deleted singly stays deleted. After
// an error the same call continues.
func (r *Restorable) RestoreRoom(ctx context.Context, live *admin.Live, rooms *Rooms, id bus.RoomID, o Options, say func(format string, args ...any)) (Report, error) {
	started := time.Now()
	out := Report{
		File: r.path, CreatedAt: r.CreatedAt, SHA256: r.Digest, DryRun: o.DryRun, Contents: []*RoomReport{}, Unknown: []PartCount{},
		RestoreReport: rescue.RestoreReport{Parts: []rescue.PartReport{}, Revoked: []bus.UserKey{}, Archived: []bus.RoomID{}, Skipped: []rescue.SkippedRecord{}, Hooks: []rescue.RestoredHook{}},
	}
	if _, err := r.holds(id); err != nil {
		return out, err
	}
	here, _, known := live.View.State().Room(id)
	if !known {
		return out, bus.E(bus.NotFound, "the cluster has no room %s, and its members are not known", id).WithHint("the whole backup, without --room: it adds what is missing with --merge")
	}
	if err := r.snap.ReadableAt(live.View.Level()); err != nil && here.Purged && here.Encrypted { // its keys are records
		return out, err
	}
	if err := rooms.files.Bootstrap(ctx); err != nil {
		return out, err
	}
	contents := &roomsRestore{live: live, say: say, link: rooms, from: r, merge: true, only: id}
	if err := contents.plan(ctx, o.Contents); err != nil {
		return out, err
	}
	out.Contents = append(out.Contents, contents.report...)
	writes := slices.ContainsFunc(out.Contents, func(p *RoomReport) bool { return p.Done == Write })
	if o.DryRun || !writes && !here.Purged {
		return out, nil
	}
	detail := fmt.Sprintf("backup of %s sha256 %s", r.CreatedAt.UTC().Format(time.RFC3339), r.Digest)
	_, err := live.Record(ctx, "cluster.restore", bus.AuditEntry{Room: id, Detail: detail}, func() (c bus.Change, err error) {
		if here.Purged {
			_, err = change.Returning(ctx, live.Store, id)
		}
		if err == nil {
			err = contents.write(ctx)
		}
		if err == nil && here.Purged {
			err = r.returnKeys(ctx, live.Store, id)
		}
		if err == nil && here.Purged && here.Durable { // the backup may have no messages
			err = history.Ensure(ctx, rooms.nc, id, here.Retention, here.Hidden, live.View.Level())
		}
		if err == nil && here.Purged {
			_, err = change.Returned(ctx, live.Store, id)
		}
		return bus.Change{Verified: err == nil}, err
	})
	out.ElapsedMS = time.Since(started).Milliseconds()
	return out, err
}

// returnKeys writes the keys of an encrypted room that went with its messages. Without them its
// members could not read it.
func (r *Restorable) returnKeys(ctx context.Context, store *change.Store, id bus.RoomID) error {
	keys := slices.DeleteFunc(slices.Clone(r.snap.Part(rescue.PartRoomKeys).Records), func(k stream.Record) bool {
		return k.Value == nil || !strings.HasPrefix(k.Key, string(id)+".")
	})
	return admin.Several(len(keys), admin.AtOnce, strconv.Itoa, func(i int) (struct{}, error) {
		return struct{}{}, change.Reappear(ctx, store, stream.RoomKeys, keys[i])
	}, func(int, struct{}) error { return nil })
}

// Extracted describes the directory that Extract has made.
type Extracted struct {
	Room     bus.RoomID `json:"room"`
	Dir      string     `json:"dir"`
	Messages uint64     `json:"messages"` // in messages.jsonl
	Files    int        `json:"files"`    // in files
}

// message is a line of messages.jsonl, as `room history --json` prints it.
type message struct {
	Room   bus.RoomID `json:"room"`
	Handle bus.Handle `json:"handle"` // when the backup was made
	bus.StoredMessage
	Text *string `json:"text,omitempty"`
}

// Extract writes the messages and files of one room into a new directory. It needs no cluster.
// It refuses an encrypted room, which only its members can read.
func (r *Restorable) Extract(id bus.RoomID, dir string) (out Extracted, err error) {
	c, err := r.holds(id)
	if err != nil {
		return out, err
	}
	if slices.ContainsFunc(r.snap.Kept(), func(room bus.Room) bool { return room.ID == id && room.Encrypted }) {
		return out, bus.E(bus.Conflict, "room %s is encrypted: only its members can read it", id).
			WithHint("if it was purged, they can again after: unibusctl --direct restore %s --room %s", r.path, id)
	}
	if err := os.Mkdir(dir, 0o700); errors.Is(err, fs.ErrExist) {
		return out, bus.E(bus.Conflict, "%s exists already", dir).WithHint("another --out")
	} else if err != nil {
		return out, fmt.Errorf("make a directory: %w", err)
	}
	x := &extraction{dir: dir, room: id, names: map[string]bus.BlobName{}, users: r.snap.Users().NameOf}
	for _, s := range c.stored {
		x.names[s.ID] = s.Name
	}
	defer func() { err = errors.Join(err, x.close()) }()
	lines, err := r.lines(r.keys)
	if err != nil {
		return out, err
	}
	_, _, err = scanLines(lines, lineHandler{each: x.take, end: func(string, stream.Extent) error { return x.close() }})
	return Extracted{Room: id, Dir: dir, Messages: c.Messages, Files: c.Files}, err
}

// extraction writes one file at a time.
type extraction struct {
	dir     string
	room    bus.RoomID
	names   map[string]bus.BlobName // by id
	users   func(bus.UserKey) string
	senders bus.Senders

	name string // of the open file
	f    *os.File
	w    *bufio.Writer
}

func (x *extraction) close() error {
	if x.f == nil {
		return nil
	}
	err := errors.Join(x.w.Flush(), x.f.Close())
	x.f, x.name = nil, ""
	return err
}

// into opens a new file, unless it is open already.
func (x *extraction) into(name string) error {
	if x.name == name {
		return nil
	}
	if err := x.close(); err != nil {
		return err
	}
	path := filepath.Join(x.dir, name)
	err := os.MkdirAll(filepath.Dir(path), 0o700)
	if err == nil {
		x.f, err = os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write what the backup holds: %w", err)
	}
	x.name, x.w = name, bufio.NewWriterSize(x.f, 64<<10)
	return nil
}

func (x *extraction) take(part string, r stream.Record) error {
	switch part {
	case filesPart + string(x.room):
		id, what, _ := strings.Cut(r.Key, ".")
		name, whole := x.names[id]
		if !whole {
			return nil
		}
		if err := x.into(filepath.Join("files", string(name))); err != nil || what == files.End {
			return err
		}
		_, err := x.w.Write(r.Value)
		return err
	case roomPart + string(x.room):
		m, err := x.message(r)
		if err == nil {
			err = x.into("messages.jsonl")
		}
		if err != nil {
			return err
		}
		e := json.NewEncoder(x.w)
		e.SetEscapeHTML(false)
		return e.Encode(m)
	}
	return nil
}

func (x *extraction) message(r stream.Record) (message, error) {
	_, sender, topic, err := x.senders.ParseRoomSubject(r.Key)
	if err != nil {
		return message{}, err
	}
	m := message{Room: x.room, StoredMessage: bus.StoredMessage{
		Seq: r.Revision, Time: r.At.UTC(), Sender: sender, NKey: sender.NKey(), Topic: topic, Headers: []bus.MessageHeader{}, Data: r.Value,
	}}
	if name := x.users(sender); name != m.NKey {
		m.Handle = bus.Handle(name)
	}
	for name, values := range r.Header {
		if strings.HasPrefix(name, bus.HeaderPrefix) && len(values) > 0 {
			m.Headers = append(m.Headers, bus.MessageHeader{Name: name, Value: values[0]})
		}
	}
	slices.SortFunc(m.Headers, func(a, b bus.MessageHeader) int { return strings.Compare(a.Name, b.Name) })
	if said, _ := bus.SplitOriginal(r.Header.Get(bus.OriginalHeader), r.Value); utf8.Valid(said) {
		m.Text = new(string(said))
	}
	return m, nil
}
