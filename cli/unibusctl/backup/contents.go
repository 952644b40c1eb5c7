package backup

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
	"unibus.internal/bus/files"
	"unibus.internal/bus/history"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
)

// This file backs up and restores the contents of rooms: the messages of durable
// rooms, and files. A backup has a part room:<room> or files:<room> for each. A
// part is streamed between the cluster and the backup, and is never in memory as
// a whole.

const (
	roomPart  = "room:"
	filesPart = "files:"
)

// RoomContents describes what a backup holds of one room.
type RoomContents struct {
	Room          bus.RoomID `json:"room"`
	stream.Extent            // of its messages. FirstSeq is one more than LastSeq if there is none; LastSeq is 0 if the backup never had one
	Files         int        `json:"files"`
	Bytes         int64      `json:"file_bytes"`

	stored []bus.StoredBlob
}

func (r *RoomContents) take(files []bus.StoredBlob) {
	r.stored, r.Files, r.Bytes = files, len(files), 0
	for _, s := range files {
		r.Bytes += s.Size
	}
}

// roomCheck checks the parts of rooms while they are read, and counts their
// contents.
type roomCheck struct {
	byRoom map[bus.RoomID]*RoomContents
	parts  map[string]bool

	room  *RoomContents // set while a part of messages is read
	last  uint64
	files *files.Checker // set while a part of files is read
}

func (c *roomCheck) of(id bus.RoomID) *RoomContents {
	if c.byRoom[id] == nil {
		c.byRoom[id] = &RoomContents{Room: id}
	}
	return c.byRoom[id]
}

// begin ignores a part that this version does not know.
func (c *roomCheck) begin(part string) error {
	c.room, c.files = nil, nil
	name, ofFiles := strings.CutPrefix(part, filesPart)
	name, ofMessages := strings.CutPrefix(name, roomPart)
	if ofFiles == ofMessages {
		return nil
	}
	id, err := bus.ParseRoomID(name)
	if err != nil {
		return err
	}
	if c.parts[part] {
		return fmt.Errorf("it has the part %s twice", part)
	}
	if c.parts == nil {
		c.parts = map[string]bool{}
	}
	c.parts[part] = true
	if ofFiles {
		c.files = &files.Checker{Room: id}
		return nil
	}
	c.room, c.last = c.of(id), 0
	return nil
}

func (c *roomCheck) each(r stream.Record) error {
	switch {
	case c.files != nil:
		return c.files.Add(r)
	case c.room == nil:
		return nil
	}
	if err := history.CheckMessage(c.room.Room, r, c.last); err != nil {
		return err
	}
	if c.last == 0 {
		c.room.FirstSeq = r.Revision
	}
	c.last = r.Revision
	return nil
}

func (c *roomCheck) end(e stream.Extent) error {
	switch {
	case c.files != nil:
		c.of(c.files.Room).take(c.files.Files)
	case c.room != nil:
		if e.Messages > 0 && (c.room.FirstSeq != e.FirstSeq || c.last > e.LastSeq) || e.Messages == 0 && e.LastSeq > 0 && e.FirstSeq != e.LastSeq+1 {
			return fmt.Errorf("the messages of room %s are not those from %d to %d", c.room.Room, e.FirstSeq, e.LastSeq)
		}
		c.room.Extent = e
	}
	c.room, c.files = nil, nil
	return nil
}

func (c *roomCheck) rooms() []*RoomContents {
	out := []*RoomContents{}
	for _, r := range c.byRoom {
		if r.LastSeq > 0 || r.Files > 0 {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, func(a, b *RoomContents) int { return cmp.Compare(a.Room, b.Room) })
	return out
}

// OfRooms reports whether a part holds messages or files of a room.
func OfRooms(part string) bool {
	return strings.HasPrefix(part, roomPart) || strings.HasPrefix(part, filesPart)
}

// Contents selects which contents of rooms to back up or to restore.
type Contents struct{ Messages, Files bool }

// Any reports whether Contents selects anything.
func (c Contents) Any() bool { return c.Messages || c.Files }

// Rooms reads and writes the contents of rooms. It owns a connection to account
// BUS.
type Rooms struct {
	nc    *nats.Conn
	view  *lease.View
	files *files.Store
}

// OpenRooms takes ownership of nc, which must have the rights of membership in
// account BUS. Close closes nc.
func OpenRooms(nc *nats.Conn, view *lease.View) *Rooms {
	// The services enforce the limits of rooms. A restore must accept every file
	// that was within the limits when it was stored.
	limits := bus.BlobLimits{Bytes: 1 << 50, Count: bus.MaxBlobCount}
	return &Rooms{nc, view, files.Open(files.Config{Conn: nc, View: view, Limits: limits, Log: slog.New(slog.DiscardHandler)})}
}

func (l *Rooms) Close() {
	if l != nil {
		l.nc.Close()
	}
}

// contentSources returns a source for the messages of each durable room and one
// for the files of each room. The messages end at the newest one when their part
// begins; a file is in the backup only if it is complete. If something cannot be
// read, the backup fails, and the error names it.
//
// Call done when the sources are not needed any more.
func contentSources(ctx context.Context, snap *rescue.Snapshot, view *lease.View, l *Rooms, want Contents) (sources []source, counted func() []*RoomContents, done func(), err error) {
	seen := roomCheck{byRoom: map[bus.RoomID]*RoomContents{}}
	var mu sync.Mutex // guards seen and the differences while rooms are read side by side
	var messages, copies []source
	for _, room := range snap.Kept() {
		if want.Messages && room.Durable {
			messages = append(messages, source{name: roomPart + string(room.ID), stream: bus.RoomStream(room.ID), created: room.CreatedAt, each: func(emit func(stream.Record) error) (stream.Extent, error) {
				last, kept := uint64(0), stream.Extent{}
				read, err := history.Read(ctx, l.nc, room.ID, func(m stream.Record) error {
					// A message that a restore would refuse fails the backup now.
					if err := history.CheckMessage(room.ID, m, last); err != nil {
						return err
					}
					last = m.Revision
					if now, _, _ := view.State().Room(room.ID); now.Hidden.Has(m.Revision) { // erased, and the stream still holds it
						return nil
					}
					if kept.Messages++; kept.Messages == 1 {
						kept.FirstSeq = m.Revision
					}
					return emit(m)
				})
				if now, _, _ := view.State().Room(room.ID); bus.CodeOf(err) == bus.NotFound && now.Purged {
					return stream.Extent{}, nil
				}
				if err != nil {
					return read.Extent, withoutHint(err, "--without-messages")
				}
				if kept.LastSeq = read.LastSeq; kept.Messages == 0 {
					kept.FirstSeq = kept.LastSeq + 1
				}
				mu.Lock()
				defer mu.Unlock()
				snap.Differences = append(snap.Differences, read.Differences...)
				seen.of(room.ID).Extent = kept
				return kept, nil
			}})
		}
		if !want.Files {
			continue
		}
		stored, err := l.files.Stored(ctx, room.ID)
		if err != nil {
			return nil, nil, nil, withoutHint(fmt.Errorf("the files of room %s cannot be read: %w", room.ID, err), "--without-files")
		}
		if len(stored) == 0 {
			continue
		}
		copies = append(copies, source{name: filesPart + string(room.ID), stream: files.Stream, created: room.CreatedAt, each: func(emit func(stream.Record) error) (stream.Extent, error) {
			saved, err := l.files.Save(ctx, room.ID, emit)
			if err != nil {
				return stream.Extent{}, withoutHint(err, "--without-files")
			}
			seen.of(room.ID).take(saved)
			return stream.Extent{}, nil
		}})
	}
	messages, done = ahead(messages)
	return append(messages, copies...), seen.rooms, done, nil
}

// withoutHint tells the operator how to make a backup without the unreadable
// part.
func withoutHint(err error, flag string) error {
	code := bus.CodeOf(err)
	if code == bus.NotFound { // NotFound would mean that the command's own object is missing, not a stream
		code = bus.Internal
	}
	return bus.E(code, "%w", err).WithHint("repair it, or leave it out of the backup: %s", bus.Typed(flag))
}

// The values of RoomReport.Done.
const (
	Write = "write"
	Same  = "same"
	Skip  = "skip"
)

// RoomReport is the result of a restore, or of its plan, for the messages or files of
// one room.
type RoomReport struct {
	Room     bus.RoomID `json:"room"`
	What     string     `json:"what"` // messages or files
	Count    uint64     `json:"count"`
	LastSeq  uint64     `json:"last_seq,omitempty"`
	Bytes    int64      `json:"bytes,omitempty"`
	Done     string     `json:"done"` // write, same or skip
	Why      string     `json:"why,omitempty"`
	Verified bool       `json:"verified"` // written and read back, or already there

	room   bus.Room
	extent stream.Extent // of the messages in the backup
	files  map[string]bus.StoredBlob

	// remove deletes the stream that is there, because it is empty or holds what an interrupted
	// restore has left. nil: there is none.
	remove func(context.Context, *nats.Conn, bus.RoomID) error
}

// roomsRestore restores the contents of rooms before the records of the rooms.
// Until those records exist, nobody has access to a room, and no recorder writes
// into it.
type roomsRestore struct {
	live   *admin.Live
	say    func(format string, args ...any)
	link   *Rooms
	from   *Restorable
	merge  bool
	only   bus.RoomID // also if it was purged here; "": all rooms, except those
	report []*RoomReport
	held   map[bus.RoomID]int64 // space of the rooms that were archived in the backup; 0: not reduced. See keep

	deleted map[bus.RoomID]map[string]bool // see deletedHere
}

// part returns the name of the part of the backup that the report is about.
func (r *RoomReport) part() string {
	if r.What == "files" {
		return filesPart + string(r.Room)
	}
	return roomPart + string(r.Room)
}

func (r *roomsRestore) scan(h lineHandler) error {
	lines, err := r.from.lines(r.from.keys)
	if err != nil {
		return err
	}
	_, _, err = scanLines(lines, h)
	return err
}

// plan decides what to do with each room, and writes nothing. It returns Conflict
// if the cluster holds something that the backup does not have, unless merge is
// set.
func (r *roomsRestore) plan(ctx context.Context, want Contents) error {
	there := map[string]*existing{}
	for _, c := range r.from.rooms {
		if r.only != "" && c.Room != r.only {
			continue
		}
		room, known, why := r.from.snap.Restorable(r.live.View.State(), c.Room)
		if r.only != "" && room.Purged { // nobody has written into it since
			known, why = false, ""
		}
		if c.LastSeq > 0 && want.Messages {
			p := &RoomReport{Room: c.Room, What: "messages", Count: c.Messages, LastSeq: c.LastSeq, Done: Write, room: room, extent: c.Extent}
			r.report = append(r.report, p)
			if why != "" {
				p.Done, p.Why = Skip, why
				continue
			}
			switch here, err := r.existing(ctx, p); {
			case err == nil:
				here.known, there[p.part()] = known, here
			case bus.CodeOf(err) != bus.NotFound:
				return err
			}
		}
		if c.Files > 0 && want.Files {
			if err := r.planFiles(ctx, c, room, why); err != nil {
				return err
			}
		}
	}
	if err := r.compare(there); err != nil || r.merge {
		return err
	}
	for _, p := range r.report {
		if p.Done == Skip {
			return bus.E(bus.Conflict, "the cluster is not empty: %s of room %s: %s", p.What, p.Room, p.Why).
				WithHint("add --merge to write only what is missing; add --dry-run too, to see the differences first")
		}
	}
	return nil
}

// existing is the stream that the cluster has of a room in the backup.
type existing struct {
	*RoomReport
	here   stream.Extent
	known  bool           // the cluster has the record of the room
	anew   bool           // the stream was lost since the backup, and made again behind its messages
	digest string         // of its messages up to the newest one of the backup
	backup history.Digest // of the same messages in the backup
}

// existing returns NotFound if the cluster has no stream of the room.
func (r *roomsRestore) existing(ctx context.Context, p *RoomReport) (*existing, error) {
	digest := history.NewDigest()
	read, err := history.Read(ctx, r.link.nc, p.Room, func(m stream.Record) error {
		if m.Revision <= p.LastSeq && !p.room.Hidden.Has(m.Revision) {
			digest.Add(m)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	began, err := history.Began(ctx, r.link.nc, p.Room)
	return &existing{RoomReport: p, here: read.Extent, anew: p.Count > 0 && began > p.extent.FirstSeq, digest: digest.Sum(), backup: history.NewDigest()}, err
}

// compare decides about the rooms that have a stream already, and leaves out the messages that
// were hidden since the backup. It reads the backup at most once.
func (r *roomsRestore) compare(there map[string]*existing) error {
	hiding := map[string]*RoomReport{}
	for _, p := range r.report {
		if p.What == "messages" && p.Done == Write && p.room.Hidden != "" {
			hiding[p.part()] = p
		}
	}
	if len(there)+len(hiding) == 0 {
		return nil
	}
	err := r.scan(lineHandler{
		each: func(part string, m stream.Record) error {
			if p := hiding[part]; p != nil && p.room.Hidden.Has(m.Revision) {
				p.Count--
				p.extent.Messages--
				return nil
			}
			if e := there[part]; e != nil && m.Revision >= e.here.FirstSeq && m.Revision <= e.here.LastSeq {
				e.backup.Add(m)
			}
			return nil
		},
	})
	if err != nil {
		return err
	}
	for _, e := range there {
		alike := e.digest == e.backup.Sum() && !e.anew
		switch {
		case alike && e.here.LastSeq >= e.LastSeq:
			e.Done, e.Verified = Same, true
		case alike && !e.known, e.here.Messages == 0 && e.room.Status == bus.RoomArchived:
			e.remove = history.Drop
		case e.here.Messages == 0: // it was lost, and has begun anew
			e.remove = history.DropEmpty
		default:
			e.Done, e.Why = Skip, fmt.Sprintf("the room has other messages here, up to %d, and keeps them", e.here.LastSeq)
		}
	}
	return nil
}

func (r *roomsRestore) planFiles(ctx context.Context, c *RoomContents, room bus.Room, why string) error {
	add := func(done, why string) *RoomReport {
		i := slices.IndexFunc(r.report, func(p *RoomReport) bool {
			return p.Room == c.Room && p.What == "files" && p.Done == done && p.Why == why
		})
		if i >= 0 {
			return r.report[i]
		}
		p := &RoomReport{Room: c.Room, What: "files", Done: done, Why: why, Verified: done == Same, room: room, files: map[string]bus.StoredBlob{}}
		r.report = append(r.report, p)
		return p
	}
	stored, remembers, deleted := []bus.StoredBlob{}, false, map[string]bool{}
	if why == "" {
		var err error
		if stored, err = r.link.files.Stored(ctx, c.Room); err == nil && !room.Purged {
			remembers, err = r.link.files.Remembers(ctx, c.Room, r.from.CreatedAt)
		}
		if err == nil {
			deleted, err = r.deletedHere(ctx, c.Room)
		}
		if err != nil {
			return err
		}
	}
	for _, s := range c.stored {
		i := slices.IndexFunc(stored, func(h bus.StoredBlob) bool { return h.Name == s.Name })
		var p *RoomReport
		switch {
		case why != "":
			p = add(Skip, why)
		case i < 0 && (remembers || deleted[string(s.Name)]):
			p = add(Skip, "deleted here since; backup extract writes them into a directory")
		case i < 0:
			p = add(Write, "")
		case stored[i].SHA256 == s.SHA256:
			p = add(Same, "")
		default:
			p = add(Skip, fmt.Sprintf("the room has another file %s here, and keeps it", s.Name))
		}
		p.Count++
		p.Bytes += s.Size
		p.files[s.ID] = s
	}
	return nil
}

// deletedHere returns the names of the files of a room that somebody has deleted since the
// backup. It asks the audit, because a purge also removes the list of the files.
func (r *roomsRestore) deletedHere(ctx context.Context, id bus.RoomID) (map[string]bool, error) {
	if r.deleted != nil {
		return r.deleted[id], nil
	}
	all := map[bus.RoomID]map[string]bool{}
	q := bus.AuditQuery{Action: "room.blob.delete", Kind: bus.AuditOutcome, Since: r.from.CreatedAt, Limit: 500}
	for {
		page, next, err := r.live.Audit(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, e := range page {
			if e.Code != "" {
				continue
			}
			if all[e.Room] == nil {
				all[e.Room] = map[string]bool{}
			}
			all[e.Room][e.Detail] = true
		}
		if q.After = next; next == "" {
			r.deleted = all
			return all[id], nil
		}
	}
}

// write carries out the plan. It reads the backup once.
func (r *roomsRestore) write(ctx context.Context) error {
	writes := map[string]*RoomReport{}
	for _, p := range r.report {
		if p.Done == Write {
			writes[p.part()] = p
		}
	}
	if len(writes) == 0 {
		return nil
	}
	var now *RoomReport
	var room *history.Restore
	var files fileRestore
	defer func() {
		files.abort(ctx)
		if room != nil {
			room.Abandon()
		}
	}()
	return r.scan(lineHandler{
		begin: func(part rescue.Part) (err error) {
			if now = writes[part.Name]; now == nil {
				return nil
			}
			if now.What == "files" {
				files = fileRestore{blobs: r.link.files, room: now.Room, want: now.files}
				return nil
			}
			r.say("room %s: %d messages", now.Room, now.Count)
			if now.remove != nil {
				if err := now.remove(ctx, r.link.nc, now.Room); err != nil {
					return err
				}
			}
			// The record of an archived room may have the size of a stream that was empty. A
			// backup would take it over, and could not be restored.
			keep := r.keep(now.room)
			if err := change.HoldRoom(ctx, r.live.Store, now.Room, keep.MaxBytes); err != nil {
				return err
			}
			room, err = history.BeginRestore(ctx, r.link.nc, now.Room, r.from.fitting(now.Room, keep), behindHidden(now.extent, now.room.Hidden), r.link.view.Level())
			return err
		},
		each: func(_ string, m stream.Record) error {
			switch {
			case now == nil:
				return nil
			case now.What == "files":
				return files.take(ctx, m)
			case now.room.Hidden.Has(m.Revision):
				return nil
			}
			return room.Write(ctx, m)
		},
		end: func(string, stream.Extent) error {
			if now == nil {
				return nil
			}
			if now.What == "messages" {
				if err := room.Finish(ctx); err != nil {
					return err
				}
				if keep := r.keep(now.room); r.from.fitting(now.Room, keep) != keep {
					if err := history.Ensure(ctx, r.link.nc, now.Room, keep, now.room.Hidden, r.link.view.Level()); err != nil {
						return err
					}
				}
			}
			now.Verified = true
			return nil
		},
	})
}

// makeStreams creates the missing streams of the archived rooms that are new here. No
// recorder does, and without them every later backup would fail. A room that was here
// before has lost its messages with its stream, which must stay visible.
func (r *roomsRestore) makeStreams(ctx context.Context) error {
	if r.link == nil {
		return nil
	}
	for _, room := range r.from.needStreams() {
		if _, known, _ := r.from.snap.Restorable(r.live.View.State(), room.ID); known {
			continue
		}
		if err := history.Ensure(ctx, r.link.nc, room.ID, r.keep(room), room.Hidden, r.link.view.Level()); err != nil {
			return err
		}
	}
	return nil
}

// keep returns the retention with which the stream of a room is restored. One that was archived
// in the backup gets the space of its messages: there may be none for all that it once asked for.
func (r *roomsRestore) keep(room bus.Room) bus.Retention {
	if r.held == nil {
		r.held = map[bus.RoomID]int64{}
		for _, was := range r.from.archived() {
			r.held[was.ID] = was.Holds
		}
	}
	out := room.Retention
	out.MaxBytes = cmp.Or(r.held[room.ID], out.MaxBytes)
	return out
}

// behindHidden extends the extent of a restored stream to the last hidden message of
// the room. Otherwise a new message would get the number of a hidden one, and be hidden
// too.
func behindHidden(e stream.Extent, hidden bus.Sequences) stream.Extent {
	if e.LastSeq = max(e.LastSeq, hidden.Last()); e.Messages == 0 {
		e.FirstSeq = e.LastSeq + 1
	}
	return e
}

// fileRestore stores the files of one room, one after the other.
type fileRestore struct {
	blobs *files.Store
	room  bus.RoomID
	want  map[string]bus.StoredBlob

	id string
	up *files.Upload
}

func (f *fileRestore) take(ctx context.Context, r stream.Record) error {
	id, what, _ := strings.Cut(r.Key, ".")
	s, ok := f.want[id]
	if !ok {
		return nil
	}
	if f.id != id {
		up, err := f.blobs.BeginRestored(ctx, f.room, s.BlobInfo)
		if err != nil {
			return err
		}
		f.id, f.up = id, up
	}
	if what == files.End {
		up := f.up
		f.id, f.up = "", nil
		return up.FinishRestored(ctx)
	}
	buf := f.blobs.Buffer()
	return f.up.Write(buf, copy(buf[:], r.Value))
}

// abortWithin limits the time for the removal of an unfinished file.
const abortWithin = 900 * time.Millisecond

// abort removes an unfinished file, even if ctx was cancelled.
func (f *fileRestore) abort(ctx context.Context) {
	if f.up == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortWithin)
	defer cancel()
	f.up.Abort(ctx)
}

// SayRooms sums up the contents of rooms in one line. It returns "" if there are
// none.
func SayRooms(rooms []*RoomContents) string {
	var messages uint64
	var durable, files, with int
	var size int64
	for _, r := range rooms {
		if r.LastSeq > 0 {
			durable++
			messages += r.Messages
		}
		if r.Files > 0 {
			with++
			files += r.Files
			size += r.Bytes
		}
	}
	words := []string{}
	if durable > 0 {
		words = append(words, fmt.Sprintf("%d messages of %d rooms", messages, durable))
	}
	if with > 0 {
		words = append(words, fmt.Sprintf("%d files of %d rooms, %d bytes", files, with, size))
	}
	return strings.Join(words, ", ")
}
