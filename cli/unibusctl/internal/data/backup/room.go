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
	"strings"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
)

// This file restores a single room from a backup, into the cluster or into a directory.

// roomContents returns the summary of a room's messages and files in the backup, or a bus.NotFound error if there are none.
func (r *Restorable) roomContents(id bus.RoomID) (*RoomContents, error) {
	i := slices.IndexFunc(r.rooms, func(c *RoomContents) bool { return c.Room == id })
	if i < 0 {
		return nil, bus.E(bus.NotFound, "backup file %s has no messages and no files of room %s", r.path, id).WithHint("use an older backup")
	}
	return r.rooms[i], nil
}

// RestoreRoom writes the messages and files of one room that the cluster lacks. It writes no records of users, members
// or other rooms. A purged room gets its contents back and stays archived, so its last members can read it again.
// Individually deleted messages and files stay deleted. After an error, repeating the call resumes the restore.
func (r *Restorable) RestoreRoom(
	ctx context.Context, live *admin.Live, rooms *Rooms, id bus.RoomID, o Options, logf func(format string, args ...any),
) (Report, error) {
	started := time.Now()
	r.blocks.countReads(ctx) // each block read counts as progress, so that ctx doesn't time out
	out := r.reportWithoutRecords(o)
	if _, err := r.roomContents(id); err != nil {
		return out, err
	}

	room, _, known := live.View.State().Room(id)
	if !known {
		return out, bus.E(bus.NotFound, "the cluster has no room %s to restore into, and --room cannot recreate a room and its members",
			id).WithHint("restore the whole backup, without --room; --merge adds only what is missing")
	}

	// Restoring a purged encrypted room also writes its key records, and in that case the cluster must be able to read
	// the backup's storage format. For any other room the format doesn't matter, so the error is ignored.
	if err := r.snap.ReadableAt(live.View.Level()); err != nil && room.Purged && room.Encrypted {
		return out, err
	}

	// Plan what to write.
	if err := rooms.files.Bootstrap(ctx); err != nil {
		return out, err
	}
	contents := &contentRestorer{live: live, logf: logf, rooms: rooms, backup: r, merge: true, onlyRoom: id}
	if err := contents.plan(ctx, o.Contents); err != nil {
		return out, err
	}
	out.Contents = append(out.Contents, contents.reports...)
	hasWrites := slices.ContainsFunc(out.Contents, func(p *RoomReport) bool { return p.Action == ActionWrite })
	cursors, err := newCursorRestorer(ctx, contents, o)
	if err != nil {
		return out, err
	}

	// With nothing to write, only the consumers' positions remain. restore honors a dry run.
	if o.DryRun || (!hasWrites && !room.Purged) {
		err := cursors.restore(ctx, &out)
		return out, err
	}

	write := contents.write
	if room.Purged {
		write = func(ctx context.Context) error { return contents.writePurgedRoom(ctx, room) }
	}
	_, err = live.Record(ctx, "cluster.restore", bus.AuditEntry{Room: id, Detail: r.describeForAudit()}, func() (bus.Change, error) {
		if err := write(ctx); err != nil {
			return bus.Change{}, err
		}
		err := cursors.restore(ctx, &out)
		return bus.Change{Verified: err == nil}, err
	})

	out.ElapsedMS = time.Since(started).Milliseconds()
	return out, err
}

// writePurgedRoom gives r.onlyRoom, which was purged, its contents and keys back, and makes it readable again.
func (r *contentRestorer) writePurgedRoom(ctx context.Context, room bus.Room) error {
	// Mark the room as being restored, so that its new contents aren't purged again.
	if _, err := change.BeginUnpurge(ctx, r.live.Store, r.onlyRoom); err != nil {
		return err
	}

	if err := r.write(ctx); err != nil {
		return err
	}
	if err := r.backup.restoreRoomKeys(ctx, r.live.Store, r.onlyRoom); err != nil {
		return err
	}
	if room.Durable { // the backup may have no messages
		if err := r.ensureStream(ctx, room); err != nil {
			return err
		}
	}

	_, err := change.FinishUnpurge(ctx, r.live.Store, r.onlyRoom)
	return err
}

// SkippedRoomError returns a bus.Conflict error if a room's messages were skipped. Use it when the user asked for that
// room by name. Skipped files don't count, because most of them were deleted on purpose.
func (r Report) SkippedRoomError() error {
	for _, c := range r.Contents {
		if c.Kind == "messages" && c.Action == ActionSkip {
			return bus.E(bus.Conflict, "the messages of room %s are not restored: %s", c.Room, c.Reason).
				WithHint("use unibusctl backup extract to save the messages to a directory instead")
		}
	}
	return nil
}

// reportWithoutRecords returns the empty report of a restore that writes only contents.
func (r *Restorable) reportWithoutRecords(o Options) Report {
	return Report{
		File: r.path, CreatedAt: r.CreatedAt, SHA256: r.Digest, DryRun: o.DryRun, Contents: []*RoomReport{}, Unknown: []PartCount{},
		Parts: []rescue.PartReport{}, Revoked: []bus.UserKey{},
		Archived: []bus.RoomID{}, Skipped: []rescue.SkippedRecord{}, Hooks: []rescue.RestoredHook{},
	}
}

// restoreRoomKeys restores the keys of an encrypted room that were purged with its messages. Without them its members
// could not read it.
func (r *Restorable) restoreRoomKeys(ctx context.Context, store *change.Store, id bus.RoomID) error {
	// Select the room's keys, except deleted ones.
	keys := slices.DeleteFunc(slices.Clone(r.snap.Part(rescue.PartRoomKeys).Records), func(k stream.Record) bool {
		return k.Value == nil || !strings.HasPrefix(k.Key, string(id)+".")
	})

	return forEachConcurrently(keys, admin.MaxConcurrentChanges, func(_ int, key stream.Record) error {
		return change.RestoreRecord(ctx, store, stream.RoomKeys, key)
	})
}

// Extracted describes the directory that Extract has written.
type Extracted struct {
	Room     bus.RoomID `json:"room"`
	Dir      string     `json:"dir"`
	Messages uint64     `json:"messages" doc:"The number of lines in messages.jsonl."`
	Files    int        `json:"files"` // number of files in the files directory
}

// extractedMessage is a line of messages.jsonl, as `room history --json` prints it.
type extractedMessage struct {
	Room   bus.RoomID `json:"room"`
	Handle bus.Handle `json:"handle"` // the sender's username at the time of the backup
	bus.StoredMessage
	Text *string `json:"text,omitempty"`
}

// Extract writes the messages and files of one room into a new directory. It needs no cluster. It rejects an encrypted
// room, which only its members can read.
func (r *Restorable) Extract(id bus.RoomID, dir string) (out Extracted, err error) {
	contents, err := r.roomContents(id)
	if err != nil {
		return out, err
	}
	if slices.ContainsFunc(r.snap.UnpurgedRooms(), func(room bus.Room) bool { return room.ID == id && room.Encrypted }) {
		return out, bus.E(bus.Conflict, "cannot extract the messages from the backup, because room %s is encrypted: "+
			"only its members can read it", id).
			WithHint("if the room was purged, restore its messages so that its members can read them: "+
				"unibusctl --direct restore %s --room %s", r.path, id)
	}

	if err := os.Mkdir(dir, 0o700); errors.Is(err, fs.ErrExist) {
		return out, bus.E(bus.Conflict, "output directory %s exists already", dir).WithHint("choose another directory with --out")
	} else if err != nil {
		return out, fmt.Errorf("cannot create the output directory: %w", err)
	}

	extractor := &roomExtractor{dir: dir, room: id, names: map[string]bus.BlobName{}, nameOfUser: r.snap.Users().NameOf}
	for _, file := range contents.blobs {
		extractor.names[file.ID] = file.Name
	}
	defer func() { err = errors.Join(err, extractor.close()) }()
	err = r.scanRooms(lineHandler{onRecord: extractor.writeRecord, onPartEnd: func(string, stream.Extent) error { return extractor.close() }})
	return Extracted{Room: id, Dir: dir, Messages: contents.Messages, Files: contents.Files}, err
}

// roomExtractor writes a room's messages and files from a backup into a directory. It keeps one output file open at a time.
type roomExtractor struct {
	dir        string
	room       bus.RoomID
	names      map[string]bus.BlobName // file names by blob ID
	nameOfUser func(bus.UserKey) string
	senders    bus.Senders

	name string // name of the open file
	f    *os.File
	w    *bufio.Writer
}

// close flushes and closes the open output file, if any.
func (e *roomExtractor) close() error {
	if e.f == nil {
		return nil
	}
	err := errors.Join(e.w.Flush(), e.f.Close())
	e.f = nil
	e.name = ""
	return err
}

// openFile creates the named file in e.dir and makes it the current output, unless it already is.
func (e *roomExtractor) openFile(name string) error {
	if e.name == name {
		return nil
	}
	if err := e.close(); err != nil {
		return err
	}

	path := filepath.Join(e.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("cannot write an extracted file: %w", err)
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("cannot write an extracted file: %w", err)
	}

	e.f = f
	e.name = name
	e.w = bufio.NewWriterSize(e.f, 64<<10)
	return nil
}

// writeRecord writes one backup record to its output file, if it belongs to the room's files or messages.
func (e *roomExtractor) writeRecord(part string, r stream.Record) error {
	switch part {
	case filesPartPrefix + string(e.room):
		// A record's key is <blob ID>.<suffix>. A file's last record has its description rather than data.
		id, suffix, _ := strings.Cut(r.Key, ".")
		name, isComplete := e.names[id]
		if !isComplete { // the backup doesn't have the whole file
			return nil
		}
		if err := e.openFile(filepath.Join("files", string(name))); err != nil || suffix == files.EndRecordSuffix {
			return err
		}
		_, err := e.w.Write(r.Value)
		return err

	case messagesPartPrefix + string(e.room):
		m, err := e.convertMessage(r)
		if err != nil {
			return err
		}
		if err := e.openFile("messages.jsonl"); err != nil {
			return err
		}

		encoder := json.NewEncoder(e.w)
		encoder.SetEscapeHTML(false)
		return encoder.Encode(m)
	}
	return nil
}

// convertMessage converts a room's message from its backup record to a line of messages.jsonl.
func (e *roomExtractor) convertMessage(r stream.Record) (extractedMessage, error) {
	_, sender, topic, err := e.senders.ParseRoomSubject(r.Key)
	if err != nil {
		return extractedMessage{}, err
	}

	m := extractedMessage{
		Room: e.room,
		Seq:  r.Revision, Time: r.At.UTC(), Sender: sender, NKey: sender.NKey(), Topic: topic, Headers: []bus.MessageHeader{}, Data: r.Value,
	}

	// nameOfUser returns the nkey if the username is unknown.
	if name := e.nameOfUser(sender); name != m.NKey {
		m.Handle = bus.Handle(name)
	}

	for name, values := range r.Header {
		if protocol.IsKeptHeader(name) && len(values) > 0 {
			m.Headers = append(m.Headers, bus.MessageHeader{Name: name, Value: values[0]})
		}
	}
	slices.SortFunc(m.Headers, func(a, b bus.MessageHeader) int { return strings.Compare(a.Name, b.Name) })

	// Add the payload as text too, if it is valid UTF-8.
	if text, _ := bus.SplitOriginal(r.Header.Get(bus.OriginalHeader), r.Value); utf8.Valid(text) {
		m.Text = new(string(text))
	}
	return m, nil
}
