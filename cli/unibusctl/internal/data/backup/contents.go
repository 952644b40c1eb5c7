package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
	"unibus.internal/internal/room/history"
)

// This file backs up and restores the contents of rooms: the messages of durable
// rooms, and files. A backup has a part room:<room> or files:<room> for each. A
// part is streamed between the cluster and the backup, and is never in memory as
// a whole.

const (
	messagesPartPrefix = "room:"
	filesPartPrefix    = "files:"
)

// RoomContents describes what a backup holds of one room.
type RoomContents struct {
	Room          bus.RoomID `json:"room"`
	stream.Extent            // range of the room's messages. Without messages FirstSeq is LastSeq+1; LastSeq is 0 if there never were any
	Files         int        `json:"files"`
	Bytes         int64      `json:"file_bytes"`

	blobs       []record.StoredBlob
	streamBytes int64 // what the messages count towards a stream's max_bytes
}

func (r *RoomContents) setFiles(files []record.StoredBlob) {
	r.blobs = files
	r.Files = len(files)
	r.Bytes = 0
	for _, s := range files {
		r.Bytes += s.Size
	}
}

// roomValidator checks the parts of rooms while they are read, and counts their
// contents.
type roomValidator struct {
	byRoom    map[bus.RoomID]*RoomContents
	seenParts map[string]bool

	room    *RoomContents // set while a part of messages is read
	lastSeq uint64
	files   *files.CopyChecker // set while a part of files is read
}

func (v *roomValidator) contentsFor(id bus.RoomID) *RoomContents {
	if v.byRoom[id] == nil {
		v.byRoom[id] = &RoomContents{Room: id}
	}
	return v.byRoom[id]
}

// beginPart starts validating the named part (section) of the backup. A room's part is named by a prefix, for either
// files or messages, followed by the room's ID. Parts with any other name are ignored.
func (v *roomValidator) beginPart(part string) error {
	v.room = nil
	v.files = nil

	// Strip whichever prefix the name has. Exactly one must match. A name with both in a row is no room's part either.
	name, isFiles := strings.CutPrefix(part, filesPartPrefix)
	name, isMessages := strings.CutPrefix(name, messagesPartPrefix)
	if isFiles == isMessages {
		return nil
	}

	id, err := bus.ParseRoomID(name)
	if err != nil {
		return err
	}

	if v.seenParts[part] {
		return fmt.Errorf("the backup is invalid: section %s appears twice", part)
	}
	if v.seenParts == nil {
		v.seenParts = map[string]bool{}
	}
	v.seenParts[part] = true

	if isFiles {
		v.files = &files.CopyChecker{Room: id}
		return nil
	}
	v.room = v.contentsFor(id)
	v.lastSeq = 0
	return nil
}

// addRecord validates one record of the current part, and adds it to the room's totals.
func (v *roomValidator) addRecord(r stream.Record) error {
	switch {
	case v.files != nil:
		return v.files.Add(r)
	case v.room == nil:
		return nil // not a room's part
	}

	if err := history.CheckMessage(v.room.Room, r, v.lastSeq); err != nil {
		return err
	}
	if v.lastSeq == 0 {
		v.room.FirstSeq = r.Revision
	}
	v.lastSeq = r.Revision
	v.room.streamBytes += storedSize(r)
	return nil
}

// storedSize returns the size of a message in nats-server's file store.
func storedSize(r stream.Record) int64 {
	const messageFraming, headersFraming = 30, 4 + len("NATS/1.0\r\n\r\n") // the fixed overhead of each message, and of a header block
	size := messageFraming + len(r.Key) + len(r.Value)
	if len(r.Header) > 0 {
		size += headersFraming
	}
	for name, values := range r.Header {
		for _, value := range values {
			size += len(name) + len(value) + len(": \r\n")
		}
	}
	return int64(size)
}

// endPart finishes the current part and stores its totals. e is the sequence range from the part's last line, which
// must match the messages that were read.
func (v *roomValidator) endPart(e stream.Extent) error {
	switch {
	case v.files != nil:
		v.contentsFor(v.files.Room).setFiles(v.files.Files)
	case v.room != nil:
		if !v.matchesExtent(e) {
			return fmt.Errorf("the messages of room %s do not match its sequence range %d to %d, so the backup may be corrupt",
				v.room.Room, e.FirstSeq, e.LastSeq)
		}
		v.room.Extent = e
	}

	v.room = nil
	v.files = nil
	return nil
}

// matchesExtent reports whether the messages of the current part lie in e, the range stated on the part's last line.
func (v *roomValidator) matchesExtent(e stream.Extent) bool {
	if e.Skipped.Validate() != nil || e.Skipped.Last() > e.LastSeq {
		return false
	}
	if e.Messages == 0 {
		return e.LastSeq == 0 || e.FirstSeq == e.LastSeq+1
	}
	return v.room.FirstSeq == e.FirstSeq && v.lastSeq <= e.LastSeq
}

// rooms returns the rooms that have ever had a message or that have files, sorted by ID.
func (v *roomValidator) rooms() []*RoomContents {
	out := []*RoomContents{}
	for _, r := range v.byRoom {
		if r.LastSeq > 0 || r.Files > 0 {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, func(a, b *RoomContents) int { return cmp.Compare(a.Room, b.Room) })
	return out
}

// IsRoomPart reports whether a part holds messages or files of a room.
func IsRoomPart(part string) bool {
	return strings.HasPrefix(part, messagesPartPrefix) || strings.HasPrefix(part, filesPartPrefix)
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

// OpenRooms returns a Rooms that uses nc, which must have the membership service's permissions in the NATS account BUS.
// It takes ownership of nc, which Close closes.
func OpenRooms(nc *nats.Conn, view *lease.View) *Rooms {
	// The services enforce the limits of rooms. A restore must accept every file
	// that was within the limits when it was stored.
	limits := bus.BlobLimits{Bytes: 1 << 50, Count: bus.MaxBlobCount}
	return &Rooms{nc, view, files.Open(files.Config{Conn: nc, View: view, Limits: limits, Log: slog.New(slog.DiscardHandler)})}
}

func (r *Rooms) Close() {
	if r != nil {
		r.nc.Close()
	}
}

// roomParts are the backup parts for room contents: one for each durable room's messages and one for each room's files.
// A part includes the messages stored when reading of it begins, and only completely uploaded files. If something
// cannot be read, the backup fails with an error that names it.
type roomParts struct {
	snap  *rescue.Snapshot
	view  *lease.View
	rooms *Rooms

	sources []partSource
	cancels []func() // stop the prefetching

	mu     sync.Mutex // guards totals and snap.Differences while rooms are read concurrently
	totals roomValidator
}

func newRoomParts(snap *rescue.Snapshot, view *lease.View, rooms *Rooms) *roomParts {
	return &roomParts{snap: snap, view: view, rooms: rooms, totals: roomValidator{byRoom: map[bus.RoomID]*RoomContents{}}}
}

// list sets p.sources to the parts that want selects, and begins to prefetch them.
func (p *roomParts) list(ctx context.Context, want Contents) error {
	allRooms := p.snap.UnpurgedRooms()
	hasFiles, err := mapConcurrently(allRooms, maxConcurrentRequests, func(room bus.Room) (bool, error) {
		if !want.Files {
			return false, nil
		}
		stored, err := p.rooms.files.StoredBlobs(ctx, room.ID)
		if err != nil {
			return false, withSkipFlagHint(fmt.Errorf("cannot read the files of room %s: %w", room.ID, err), "--without-files")
		}
		return len(stored) > 0, nil
	})
	if err != nil {
		return err
	}

	var messageParts, fileParts []partSource
	for i, room := range allRooms {
		if want.Messages && room.Durable {
			messageParts = append(messageParts, p.messagesOf(ctx, room))
		}
		if hasFiles[i] {
			fileParts = append(fileParts, p.filesOf(ctx, room))
		}
	}

	// Prefetch the two kinds separately. Requests for files have short timeouts, and would wait behind large messages.
	messageParts, cancelMessages := prefetch(messageParts)
	fileParts, cancelFiles := prefetch(fileParts)
	p.sources = slices.Concat(messageParts, fileParts)
	p.cancels = []func(){cancelMessages, cancelFiles}
	return nil
}

// messagesOf returns the part with a durable room's messages.
func (p *roomParts) messagesOf(ctx context.Context, room bus.Room) partSource {
	save := func(emit func(stream.Record) error) (stream.Extent, error) {
		kept, differences, err := p.rooms.saveMessages(ctx, p.view, room, emit)
		if err != nil {
			return kept, err
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.snap.Differences = append(p.snap.Differences, differences...)
		p.totals.contentsFor(room.ID).Extent = kept
		return kept, nil
	}
	return partSource{name: messagesPartPrefix + string(room.ID), stream: protocol.RoomStream(room.ID), created: room.CreatedAt, forEachRecord: save}
}

// filesOf returns the part with a room's files.
func (p *roomParts) filesOf(ctx context.Context, room bus.Room) partSource {
	save := func(emit func(stream.Record) error) (stream.Extent, error) {
		saved, err := p.rooms.files.Save(ctx, room.ID, emit)
		if err != nil {
			return stream.Extent{}, withSkipFlagHint(err, "--without-files")
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.totals.contentsFor(room.ID).setFiles(saved)
		return stream.Extent{}, nil
	}
	return partSource{name: filesPartPrefix + string(room.ID), stream: files.Stream, created: room.CreatedAt, forEachRecord: save}
}

// summarize describes what the parts contained, once they are written.
func (p *roomParts) summarize() []*RoomContents { return p.totals.rooms() }

func (p *roomParts) stopPrefetching() {
	for _, cancel := range p.cancels {
		cancel()
	}
}

// saveMessages emits a room's messages, except those that users have deleted, and returns their range. The range is
// zero if the room has been purged meanwhile. differences lists replicas that were missing messages.
func (r *Rooms) saveMessages(
	ctx context.Context, view *lease.View, room bus.Room, emit func(stream.Record) error,
) (kept stream.Extent, differences []replica.Difference, err error) {
	lastSeq := uint64(0)
	read, err := history.ReadRoom(ctx, r.nc, room, func(m stream.Record) error {
		// A message that a restore would reject fails the backup now.
		if err := history.CheckMessage(room.ID, m, lastSeq); err != nil {
			return err
		}
		lastSeq = m.Revision

		// Skip a message that a user has deleted, but that is still in the stream.
		if latest, _, _ := view.State().Room(room.ID); latest.Hidden.Has(m.Revision) {
			return nil
		}

		kept.Messages++
		if kept.Messages == 1 {
			kept.FirstSeq = m.Revision
		}
		return emit(m)
	})

	if latest, _, _ := view.State().Room(room.ID); bus.CodeOf(err) == bus.NotFound && latest.Purged {
		return stream.Extent{}, nil, nil
	}
	if err != nil {
		return read.Extent, nil, withSkipFlagHint(err, "--without-messages")
	}

	kept.LastSeq = read.LastSeq
	kept.Skipped = read.Skipped
	if kept.Messages == 0 {
		kept.FirstSeq = kept.LastSeq + 1 // as JetStream reports an empty stream
	}
	return kept, read.Differences, nil
}

// withSkipFlagHint adds a hint to err that names the flag which leaves the unreadable data out of the backup.
func withSkipFlagHint(err error, flag string) error {
	code := bus.CodeOf(err)
	if code == bus.NotFound { // NotFound would mean that the command's own object is missing, not a stream
		code = bus.Internal
	}
	return bus.E(code, "%w", err).WithHint("repair the unreadable data, or leave it out of the backup: %s", bus.ShellLiteral(flag))
}

// The values of RoomReport.Action.
const (
	ActionWrite = "write"
	ActionSame  = "same"
	ActionSkip  = "skip"
)

// RoomReport is the result of a restore, or of its plan, for the messages or files of
// one room.
type RoomReport struct {
	Room     bus.RoomID `json:"room"`
	Kind     string     `json:"what" doc:"The kind of data: messages, files, consumers or forwarders."`
	Count    uint64     `json:"count"`
	LastSeq  uint64     `json:"last_seq,omitempty"`
	Bytes    int64      `json:"bytes,omitempty"`
	Action   string     `json:"done" doc:"The result: write, same (already present) or skip. A dry run reports what would happen."`
	Reason   string     `json:"why,omitempty"`
	Verified bool       `json:"verified" doc:"True if the data was read back correctly, or was already present."`

	room   bus.Room
	extent stream.Extent       // range of the messages in the backup
	files  []record.StoredBlob // in the order of the backup

	mayHaveStream bool
	hasRoomRecord bool // the cluster has the record of the room

	// dropStream deletes the room's existing stream, which is empty or left over from an interrupted restore. It is nil
	// if there is no such stream.
	dropStream func(context.Context, *nats.Conn, bus.RoomID) error
}

// contentRestorer restores the messages and files of rooms. It runs before the rooms' control-plane records are restored.
// Until those exist, no user can access a room and no service writes to it.
type contentRestorer struct {
	live     *admin.Live
	logf     func(format string, args ...any)
	rooms    *Rooms
	backup   *Restorable
	merge    bool
	onlyRoom bus.RoomID // if set, restore only this room, even if it was purged; otherwise all rooms that were not purged
	reports  []*RoomReport

	mu               sync.Mutex                     // guards the caches below
	archivedMaxBytes map[bus.RoomID]int64           // reduced MaxBytes of rooms archived in the backup, or 0; see retentionFor
	deletedFiles     map[bus.RoomID]map[string]bool // cache of filesDeletedSinceBackup
}

// partName returns the name of the part of the backup that the report is about.
func (r *RoomReport) partName() string {
	if r.Kind == "files" {
		return filesPartPrefix + string(r.Room)
	}
	return messagesPartPrefix + string(r.Room)
}

// plan decides what to restore for each room, without writing anything. Unless r.merge is set, it returns a bus.Conflict error
// if the cluster holds data that is not in the backup.
func (r *contentRestorer) plan(ctx context.Context, want Contents) error {
	byRoom, err := mapConcurrently(r.backup.rooms, maxConcurrentRequests,
		func(c *RoomContents) ([]*RoomReport, error) { return r.planRoom(ctx, c, want) })
	if err != nil {
		return err
	}
	r.reports = slices.Concat(byRoom...)

	// Some rooms may have a stream in the cluster already.
	streams, err := r.readExistingStreams(ctx)
	if err != nil {
		return err
	}
	if err := r.compareExistingStreams(streams); err != nil {
		return err
	}
	if r.merge {
		return nil
	}

	// Without --merge, anything that would be skipped is a conflict.
	for _, report := range r.reports {
		if report.Action == ActionSkip {
			return bus.E(bus.Conflict, "the cluster is not empty, so the restore cannot write the %s of room %s: %s",
				report.Kind, report.Room, report.Reason).
				WithHint("add --merge to write only what is missing; add --dry-run too, to see the differences first")
		}
	}
	return nil
}

// planRoom decides what to do with the backed-up messages and files of one room. It returns one report for the
// messages, and one for each outcome among the files. If the room must be skipped and there is a report for its
// messages, that is the only one.
func (r *contentRestorer) planRoom(ctx context.Context, c *RoomContents, want Contents) (reports []*RoomReport, err error) {
	if r.onlyRoom != "" && c.Room != r.onlyRoom {
		return nil, nil
	}

	// skipReason is set if the room must not be restored, for example because the cluster has a different room with
	// this name.
	room, clusterHasRoom, skipReason := r.backup.snap.Restorable(r.live.View.State(), c.Room)

	// A purged room is restored only if the operator asks for it by name. It has received no messages since the purge,
	// so treat it as new to the cluster.
	if r.onlyRoom != "" && room.Purged {
		clusterHasRoom = false
		skipReason = ""
	}

	if c.LastSeq > 0 && want.Messages {
		report := &RoomReport{
			Room: c.Room, Kind: "messages", Count: c.Messages, LastSeq: c.LastSeq, Action: ActionWrite,
			room: room, extent: c.Extent,
		}
		reports = append(reports, report)
		if skipReason != "" {
			report.Action = ActionSkip
			report.Reason = skipReason
			return reports, nil
		}

		if c.Messages > 0 && c.Skipped.Last() > c.FirstSeq && r.live.View.Level() < stream.Level13 {
			return nil, bus.E(bus.Conflict, "room %s can't be restored yet, because it has skipped sequence numbers, which needs "+
				"storage format version %d", c.Room, stream.Level13).WithHint("unibusctl cluster rollout finish")
		}

		// Find out cheaply whether the room has a stream. Only the error matters: ErrLost means that it certainly has
		// none. After any other error, reading the stream will try again.
		lookupCtx, cancel := context.WithTimeout(ctx, stream.APITimeout)
		defer cancel()
		_, err := history.InitialSequence(lookupCtx, r.rooms.nc, c.Room)
		report.mayHaveStream = !errors.Is(err, history.ErrLost)
		report.hasRoomRecord = clusterHasRoom
	}

	if c.Files == 0 || !want.Files {
		return reports, nil
	}
	fileReports, err := r.planFiles(ctx, c, room, skipReason)
	return append(reports, fileReports...), err
}

// existingStream describes the cluster's current stream of a room that is also in the backup.
type existingStream struct {
	*RoomReport
	clusterExtent   stream.Extent
	latestBySubject map[string]uint64 // in a state room, the sequence of each subject's message
	remainingJobs   map[uint64]bool   // in a job room, the messages of the backup's range that it still has; otherwise nil
	recreated       bool              // the stream was lost after the backup, and recreated at a later sequence
	hasLater        bool              // the stream has messages after the backup's last sequence
	skipsMessages   bool              // the stream was restored from an older backup, and has skipped the numbers of messages in this one
	clusterDigest   string            // digest of the stream's messages up to the backup's last sequence
	backupDigest    history.Digest    // digest of the same range in the backup
}

// shouldHave reports whether the cluster's stream must still have m, a message in the backup, if it is the stream that
// was backed up.
func (e *existingStream) shouldHave(m stream.Record) bool {
	isInRange := m.Revision >= e.clusterExtent.FirstSeq && m.Revision <= e.clusterExtent.LastSeq &&
		!e.clusterExtent.Skipped.Has(m.Revision)
	isReplaced := e.latestBySubject[m.Key] > m.Revision
	isFinished := e.remainingJobs != nil && !e.remainingJobs[m.Revision]
	return isInRange && !isReplaced && !isFinished
}

// readExistingStreams reads the streams that the cluster already has for the planned rooms. It returns them by the name
// of the room's backup part.
func (r *contentRestorer) readExistingStreams(ctx context.Context) (map[string]*existingStream, error) {
	results, err := mapConcurrently(r.reports, maxConcurrentRooms, func(report *RoomReport) (*existingStream, error) {
		if !report.mayHaveStream {
			return nil, nil
		}
		existing, err := r.readExistingStream(ctx, report)
		if bus.CodeOf(err) == bus.NotFound {
			return nil, nil
		}
		return existing, err
	})

	streams := map[string]*existingStream{}
	for _, existing := range results {
		if existing != nil {
			streams[existing.partName()] = existing
		}
	}
	return streams, err
}

// readExistingStream reads the cluster's current stream of a room, for comparison with the backup. It computes a digest
// of the messages up to the backup's last sequence. For a job room or a state room, which removes single messages, it
// also notes which messages remain. It returns a bus.NotFound error if the stream does not exist.
func (r *contentRestorer) readExistingStream(ctx context.Context, report *RoomReport) (*existingStream, error) {
	digest := history.NewDigest()
	latestBySubject := map[string]uint64{}
	hasLater := false
	var remainingJobs map[uint64]bool
	if report.room.Retention.Jobs {
		remainingJobs = map[uint64]bool{}
	}

	progress := longwork.Counter{What: report.partName() + ": compared"}
	read, err := history.ReadRoom(ctx, r.rooms.nc, report.room, func(m stream.Record) error {
		progress.Add(ctx, recordBytes(m))
		hasLater = m.Revision > report.LastSeq
		if remainingJobs != nil && m.Revision <= report.LastSeq {
			remainingJobs[m.Revision] = true
		}
		if report.room.Retention.State {
			latestBySubject[m.Key] = m.Revision
		}
		if m.Revision <= report.LastSeq && !report.room.Hidden.Has(m.Revision) {
			digest.Add(m)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	initialSeq, err := history.InitialSequence(ctx, r.rooms.nc, report.Room)
	return &existingStream{
		RoomReport:      report,
		clusterExtent:   read.Extent,
		latestBySubject: latestBySubject,
		remainingJobs:   remainingJobs,
		recreated:       report.Count > 0 && initialSeq > report.extent.FirstSeq, // the stream began after the backup's first message, so it was lost and recreated
		hasLater:        hasLater,
		clusterDigest:   digest.Sum(),
		backupDigest:    history.NewDigest(),
	}, err
}

// compareExistingStreams decides what to do with rooms that already have a stream in the cluster, by comparing each
// with the backup. streams is keyed by the room's part name.
//
// In the same pass over the backup, it removes the messages that users have since deleted from the reports' counts.
func (r *contentRestorer) compareExistingStreams(streams map[string]*existingStream) error {
	// Find the rooms in which users have deleted messages. Hidden is the set of their sequences, encoded as a string.
	withDeletions := map[string]*RoomReport{}
	for _, report := range r.reports {
		if report.Kind == "messages" && report.Action == ActionWrite && report.room.Hidden != "" {
			withDeletions[report.partName()] = report
		}
	}
	if len(streams)+len(withDeletions) == 0 {
		return nil
	}

	// Compute the digest of the backup's messages that each existing stream should still have. That leaves out those
	// outside the stream's range, replaced values and finished jobs.
	err := r.backup.scanRooms(lineHandler{
		onRecord: func(part string, m stream.Record) error {
			if report := withDeletions[part]; report != nil && report.room.Hidden.Has(m.Revision) {
				report.Count--
				report.extent.Messages--
				return nil
			}
			e := streams[part]
			if e == nil {
				return nil
			}
			e.skipsMessages = e.skipsMessages || e.clusterExtent.Skipped.Has(m.Revision)
			if e.shouldHave(m) {
				e.backupDigest.Add(m)
			}
			return nil
		},
	})
	if err != nil {
		return err
	}

	for _, e := range streams {
		e.decide()
	}
	return nil
}

// decide records in the room's report what the restore does with the existing stream. It needs both digests.
func (e *existingStream) decide() {
	// The two agree, as far as the cluster's stream goes.
	isIdentical := e.clusterDigest == e.backupDigest.Sum() && !e.recreated
	// An interrupted restore may have written all messages, without getting as far as skipping the numbers after them.
	isComplete := e.clusterExtent.LastSeq >= max(e.LastSeq, e.clusterExtent.Skipped.Last()) && !e.skipsMessages
	isFromInterruptedRestore := isIdentical && !e.hasRoomRecord && !e.hasLater
	isEmpty := e.clusterExtent.Messages == 0

	switch {
	case isIdentical && isComplete:
		e.Action = ActionSame
		e.Verified = true
	case isFromInterruptedRestore, isEmpty && e.room.Status == bus.RoomArchived:
		// Delete the stream before the messages are written.
		e.dropStream = history.Drop
	case isEmpty:
		// The stream was lost and recreated. The room is in use, so delete the stream only if it is still empty then.
		e.dropStream = history.DropEmpty
	default:
		e.Action = ActionSkip
		e.Reason = fmt.Sprintf("the room has other messages here, up to %d, and keeps them", e.clusterExtent.LastSeq)
	}
}

// planFiles decides for each backed-up file of a room whether it is written, skipped or already there. Files with the
// same outcome share a report. If skipReason is set, all files are skipped.
func (r *contentRestorer) planFiles(ctx context.Context, c *RoomContents, room bus.Room, skipReason string) (reports []*RoomReport, _ error) {
	// reportFor returns the report for this outcome, and creates it if needed.
	reportFor := func(action, reason string) *RoomReport {
		i := slices.IndexFunc(reports, func(report *RoomReport) bool {
			return report.Room == c.Room && report.Kind == "files" && report.Action == action && report.Reason == reason
		})
		if i >= 0 {
			return reports[i]
		}
		report := &RoomReport{
			Room: c.Room, Kind: "files", Action: action, Reason: reason, Verified: action == ActionSame, room: room,
		}
		reports = append(reports, report)
		return report
	}

	var current roomFiles
	if skipReason == "" {
		var err error
		current, err = r.readRoomFiles(ctx, c.Room, room)
		if err != nil {
			return nil, err
		}
	}

	for _, file := range c.blobs {
		action, reason := ActionSkip, skipReason
		if skipReason == "" {
			action, reason = current.decide(record.StoredBlob{Name: file.Name, SHA256: file.SHA256})
		}
		report := reportFor(action, reason)
		report.Count++
		report.Bytes += file.Size
		report.files = append(report.files, file)
	}
	return reports, nil
}

// roomFiles is what the cluster knows about a room's files.
type roomFiles struct {
	stored []record.StoredBlob
	// hasNewerList is true if the file store is older than the backup and still has the room's file list. That rules
	// out a loss.
	hasNewerList bool
	deleted      map[string]bool // by name: deleted since the backup, according to the audit log
}

// readRoomFiles finds out which files the room has now, and which were deleted after the backup.
func (r *contentRestorer) readRoomFiles(ctx context.Context, id bus.RoomID, room bus.Room) (current roomFiles, err error) {
	current.stored, err = r.rooms.files.StoredBlobs(ctx, id)
	if err != nil {
		return current, err
	}
	if !room.Purged {
		current.hasNewerList, err = r.rooms.files.HasDirectorySince(ctx, id, r.backup.CreatedAt)
		if err != nil {
			return current, err
		}
	}
	current.deleted, err = r.filesDeletedSinceBackup(ctx, id)
	return current, err
}

// decide returns what to do with a backed-up file, and the reason for a skip.
func (f roomFiles) decide(file record.StoredBlob) (action, reason string) {
	i := slices.IndexFunc(f.stored, func(other record.StoredBlob) bool { return other.Name == file.Name })
	isMissing := i < 0
	switch {
	case isMissing && (f.hasNewerList || f.deleted[string(file.Name)]):
		return ActionSkip, "deleted here since; backup extract writes them into a directory"
	case isMissing:
		return ActionWrite, ""
	case f.stored[i].SHA256 == file.SHA256:
		return ActionSame, ""
	}
	return ActionSkip, fmt.Sprintf("the room has another file %s here, and keeps it", file.Name)
}

// auditPageSize is the number of audit entries that one request reads.
const auditPageSize = 500

// filesDeletedSinceBackup returns the names of a room's files that were deleted after the backup. It queries the audit
// log, because a purge also removes the room's file list.
func (r *contentRestorer) filesDeletedSinceBackup(ctx context.Context, id bus.RoomID) (map[string]bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.deletedFiles != nil {
		return r.deletedFiles[id], nil
	}

	byRoom := map[bus.RoomID]map[string]bool{}
	q := bus.AuditQuery{Action: "room.blob.delete", Kind: bus.AuditOutcome, Since: r.backup.CreatedAt, Limit: auditPageSize}
	for {
		page, next, err := r.live.Audit(ctx, q)
		if err != nil {
			return nil, err
		}

		for _, e := range page {
			if e.Code != "" {
				continue // the deletion failed
			}
			if byRoom[e.Room] == nil {
				byRoom[e.Room] = map[string]bool{}
			}
			byRoom[e.Room][e.Detail] = true // Detail is the file name
		}

		if next == "" {
			r.deletedFiles = byRoom
			return byRoom[id], nil
		}
		q.After = next
	}
}

// createMissingStreams creates the streams of restored durable rooms that are new to this cluster. The recorder, which
// normally creates streams, skips archived rooms and may report an empty room's missing stream as data loss. Rooms that
// already existed are skipped: if their stream is missing, messages were lost, and that must stay visible.
func (r *contentRestorer) createMissingStreams(ctx context.Context) error {
	if r.rooms == nil { // the restore doesn't include room contents
		return nil
	}
	return forEachConcurrently(r.backup.durableRooms(), admin.MaxConcurrentStreamChanges, func(_ int, room bus.Room) error {
		if _, isInCluster, _ := r.backup.snap.Restorable(r.live.View.State(), room.ID); isInCluster {
			return nil
		}
		defer longwork.Advance(ctx)
		room.Retention = r.retentionFor(room)
		return r.ensureStream(ctx, room)
	})
}

// ensureStream gives a restored room an empty stream, unless it has one.
func (r *contentRestorer) ensureStream(ctx context.Context, room bus.Room) error {
	now, err := stream.ServerTime(ctx, r.live.Conn)
	if err != nil {
		return err
	}
	return history.EnsureRestored(ctx, r.rooms.nc, room, r.rooms.view.Level(), now)
}

// retentionFor returns the retention with which a room's stream is restored. A room that was archived in the backup
// gets only the space that its messages need, because its original reservation may no longer fit.
func (r *contentRestorer) retentionFor(room bus.Room) bus.Retention {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.archivedMaxBytes == nil {
		r.archivedMaxBytes = map[bus.RoomID]int64{}
		for _, archived := range r.backup.archivedRooms() {
			r.archivedMaxBytes[archived.ID] = archived.Holds // the size to which its stream was shrunk, or 0
		}
	}

	out := room.Retention
	out.MaxBytes = cmp.Or(r.archivedMaxBytes[room.ID], out.MaxBytes)
	return out
}

// SummarizeRooms describes the contents of rooms in one line. It returns "" if there are none.
func SummarizeRooms(rooms []*RoomContents) string {
	var messages uint64
	var durable, files, roomsWithFiles int
	var size int64
	for _, r := range rooms {
		if r.LastSeq > 0 {
			durable++
			messages += r.Messages
		}
		if r.Files > 0 {
			roomsWithFiles++
			files += r.Files
			size += r.Bytes
		}
	}

	phrases := []string{}
	if durable > 0 {
		phrases = append(phrases, fmt.Sprintf("%d messages of %d rooms", messages, durable))
	}
	if roomsWithFiles > 0 {
		phrases = append(phrases, fmt.Sprintf("%d files of %d rooms, %d bytes", files, roomsWithFiles, size))
	}
	return strings.Join(phrases, ", ")
}
