package storecheck

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/internal/atomicfile"
	"unibus.internal/services/membership/internal/guard/storedisk"
)

// State says what has happened to the files of a damaged replica.
type State string

// The states of a DamageNotice.
const (
	StateInUse       State = "in_use"    // the server still uses the damaged files; its next start quarantines them
	StateQuarantined State = "set_aside" // the damaged files were moved away, and the server gets new ones
	StateRestored    State = "put_back"  // the server uses the damaged files, because an operator or the nodes chose that
	// StateUnrepaired is for an application stream with fewer than three replicas. Its damaged files stay in use.
	StateUnrepaired State = "unrepaired"
)

// DamageNotice records that a replica was found to be corrupt, and the state of its repair. It stays until Clear is
// called.
type DamageNotice struct {
	Stream string    `json:"stream"` // name of the stream, ACCOUNT/STREAM, or MetaGroup
	Part   Part      `json:"part"`
	What   string    `json:"what"`
	Since  time.Time `json:"since"` // time of the first finding
	State  State     `json:"state"`
	Forced bool      `json:"forced,omitempty"` // quarantine the replica even if the next check finds nothing

	Group     string    `json:"group,omitempty"`      // the replica's Raft group, to tell it from a new stream with the same name
	FoundAt   time.Time `json:"found,omitzero"`       // time of the newest finding; an Order refers to the notice by it
	LostBytes int64     `json:"lost_bytes,omitempty"` // an estimate, by which the nodes compare damaged replicas

	Copy          QuarantinedCopy `json:"copy,omitzero"`   // the files that were set aside, until they have been replaced
	Held          bool            `json:"held,omitempty"`  // its Raft log was set aside too, and it doesn't run until there is an Order
	PendingAction Action          `json:"begun,omitempty"` // the order in progress, in case the check is interrupted

	OverriddenAt time.Time `json:"overridden,omitzero"` // when an operator asked for a decision without the third node

	ChosenAsSource bool `json:"chosen,omitempty"`    // the nodes have recovered the stream from these files
	Preserved      bool `json:"preserved,omitempty"` // this replica wasn't damaged, but its files were backed up because another was chosen

	// The next three fields are set only for streams in application accounts.
	Created          time.Time `json:"created,omitzero"`  // when the stream was created, to tell it from others with the same name
	NotCausedByApp   bool      `json:"proven,omitempty"`  // no application can have caused the damage, so the server may restart for it
	RewoundConsumers string    `json:"rewound,omitempty"` // the consumers that lost their position along with the replica

	Exposure *Exposure `json:"exposure,omitempty"` // set until the consumers have been checked
	Skipped  string    `json:"skipped,omitempty"`  // describes what consumers may have skipped permanently
}

// QuarantinedCopy describes a replica's files that were set aside, and from which the stream could still be recovered.
type QuarantinedCopy struct {
	Dir      string   `json:"dir"`
	Snapshot uint64   `json:"snapshot,omitempty"` // index of the Raft snapshot that the messages go with
	Position Position `json:"position,omitzero"`  // where the Raft log ends, if the replica is held; zero if the log is unusable
}

// AwaitsReplacement reports whether the replica's files were set aside, and the server hasn't got new ones yet.
func (n DamageNotice) AwaitsReplacement() bool { return n.Copy.Dir != "" }

// UsesDamagedFiles reports whether the server is running on files that no other replica may catch up from.
func (n DamageNotice) UsesDamagedFiles() bool {
	return n.State == StateInUse || (n.State == StateRestored && !n.ChosenAsSource)
}

// isVerdictFinal reports whether no further inspection of the running server's files could change the notice.
func (n DamageNotice) isVerdictFinal() bool {
	return n.UsesDamagedFiles() && (n.Part == PartMessages || n.State == StateRestored)
}

// hasNotableChangeFrom reports whether the notice differs from its earlier version in a way that is worth logging.
func (n DamageNotice) hasNotableChangeFrom(before DamageNotice) bool {
	return n.State != "" && (n.State != before.State || n.What != before.What || n.Held != before.Held)
}

// Report is the result of the background check, which the membership service reads.
type Report struct {
	Notices []DamageNotice `json:"notices"`
	Problem string         `json:"problem,omitempty"` // why some files are not checked

	// HasFailedAtStart means that the last Check failed, so the next one may not carry out its orders either.
	HasFailedAtStart bool `json:"failed_at_start,omitempty"`

	// IsConfigRejected means that nats-server would reject the configuration on disk, and so couldn't start again.
	IsConfigRejected bool `json:"config_rejected,omitempty"`

	// Stalled lists the application streams whose replica has been missing the last messages of its Raft snapshot since
	// before the server started. It maps each stream ID to the snapshot's last sequence number.
	Stalled map[string]uint64 `json:"stalled,omitempty"`

	Resync *ResyncState `json:"empty_start,omitempty"`

	// Verified lists the streams in Orders.Verify whose checksums have all been read since, and are correct.
	Verified []string `json:"verified,omitempty"`

	// AccountsInspectedAt is when the last complete search for damage in application streams began. Notices includes
	// its findings. It is also set if the files are from an unknown nats-server version, and so can't be searched.
	AccountsInspectedAt time.Time `json:"accounts_inspected,omitzero"`

	// Exchange is set if the store's disk was swapped under the running server, until an operator accepts that.
	// Meanwhile the server stays stopped, and no replica may be repaired.
	Exchange *storedisk.Exchange `json:"exchange,omitempty"`
}

// ReadReport reads the report file that Store.Watch writes. It also returns the time of the last check, which is the
// file's modification time.
func ReadReport(path string) (r Report, checkedAt time.Time, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return r, checkedAt, err
	}
	err = readJSON(path, &r)
	return r, info.ModTime(), err
}

func (s *Store) noticeDir(id string) string { return filepath.Join(s.stateDir, "damaged", idPath(id)) }

// notices returns the stored damage notices, keyed by ID. A notice that cannot be read is replaced by a
// placeholder, so that the damage is still reported.
func (s *Store) notices() (map[string]DamageNotice, error) {
	names, err := listIDs(s.noticeDir(""))
	notices := map[string]DamageNotice{}
	for _, name := range names {
		var notice DamageNotice
		if err := readJSON(filepath.Join(s.noticeDir(name), "notice.json"), &notice); err != nil {
			notice = DamageNotice{Part: PartMessages, What: "the notice of its damage cannot be read", State: StateQuarantined}
		}
		notice.Stream = name
		notices[name] = notice
	}
	return notices, err
}

// saveNotice durably writes a damage notice to disk.
func (s *Store) saveNotice(notice DamageNotice) error {
	if err := s.mkdir(s.noticeDir(notice.Stream)); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(s.noticeDir(notice.Stream), "notice.json"), notice, 0o600, atomicfile.SyncFile); err != nil {
		return err
	}

	// Touch the directory of all notices, which wakes up Watch.
	now := s.now()
	return errors.Join(atomicfile.SyncDir(s.noticeDir(notice.Stream)), os.Chtimes(s.noticeDir(""), now, now))
}

// severity ranks the parts of a replica, the least serious first. The check repairs the first two immediately, and the
// others need a restart of the server.
func severity(p Part) int {
	return slices.Index([]Part{PartIndex, PartConsumer, PartPeers, PartTerm, PartLog, PartMessages}, p)
}

// addFindings returns a replica's damage notice updated with newly found damage. old is the existing notice, or the
// zero value if there is none. findings must not be empty, and only the most serious one is described.
//
// Minor damage, to an index or a consumer, is repaired on the spot and leaves only a warning. Anything worse needs a
// restart of the server. The notice's State tells the two apart: StateInUse means that damaged files await repair, and
// StateQuarantined that none are in use.
func addFindings(old DamageNotice, stream string, findings []damage, now time.Time) DamageNotice {
	notice := old
	now = now.UTC().Truncate(time.Millisecond)
	if notice.Since.IsZero() {
		notice.Stream = stream
		notice.Since = now
		notice.FoundAt = now
	}

	worst := slices.MaxFunc(findings, func(a, b damage) int { return severity(a.part) - severity(b.part) })
	switch isMinor := severity(worst.part) <= severity(PartConsumer); {
	// In the first two cases, leave the notice alone.
	case notice.State == StateRestored && !notice.ChosenAsSource, // an operator has put the damaged files back on purpose
		notice.State == StateInUse && severity(notice.Part) >= severity(worst.part): // damage at least as serious already awaits repair
	case isMinor && notice.State == "": // minor damage is recorded only if there is no notice yet
		notice.Part = worst.part
		notice.What = worst.description
		notice.State = StateQuarantined
	case !isMinor:
		// Start a new repair.
		notice.Part = worst.part
		notice.What = worst.description
		notice.State = StateInUse
		notice.FoundAt = now
		notice.ChosenAsSource = false // forget that the stream was once recovered from these files
		notice.Preserved = false      // and that they were once backed up

		// LostBytes estimates the damage, so that the nodes can choose the best of several damaged replicas. While
		// earlier files are in quarantine and not yet replaced, those are the candidate, so keep their figure.
		if !notice.AwaitsReplacement() {
			notice.LostBytes = 0
			for _, d := range findings {
				notice.LostBytes += d.lostBytes
			}
		}
	}
	return notice
}

// withFindings returns the damage notice n updated with the damage that an inspection found.
func (n DamageNotice) withFindings(result *inspection) DamageNotice {
	updated := addFindings(n, result.id(), result.findings, result.now)
	updated.Created = result.App.Created // tells an application's stream from a later one with the same name

	// The server restarts on its own to repair an application's stream only if the damage is known not to be an
	// application's doing, because applications must not be able to provoke restarts. One such finding is enough.
	notCausedByApp := slices.ContainsFunc(result.findings, func(d damage) bool { return d.notCausedByApp })
	updated.NotCausedByApp = notCausedByApp ||
		(n.NotCausedByApp && (n.State == StateInUse || n.AwaitsReplacement())) // an earlier one counts until its repair is done

	// While the damaged files are in use, consumers may skip the lost messages. Exposure lists those messages, and
	// where the consumers were when the first loss was found. Add the new losses to it.
	if updated.State == StateInUse {
		updated.Exposure = result.exposure(n.Exposure)
	}
	return updated
}

// isAcceptedDamage reports whether an inspection's first finding is the known damage of a replica that the nodes chose
// as a source despite that damage.
func (n DamageNotice) isAcceptedDamage(result *inspection) bool {
	return n.ChosenAsSource && result.firstFinding() == n.What
}

// withoutObsoleteQuarantine returns the notice without Copy, its reference to the damaged files that were set aside, if
// those files are obsolete and must never be restored. They are obsolete once the running replica has received all its
// messages from a leader, or has moved on to a newer Raft snapshot.
func (n DamageNotice) withoutObsoleteQuarantine(result *inspection) DamageNotice {
	if !n.AwaitsReplacement() {
		return n
	}
	if n.Held { // a held replica isn't running, so nothing can have superseded its files
		return n
	}

	hasNewerSnapshot := result.snapshot.index != n.Copy.Snapshot
	if result.isComplete || hasNewerSnapshot {
		n.Copy = QuarantinedCopy{}
	}
	return n
}

// noticeForGroup makes sure that a repair applies only to the stream in which the damage was found, and not to a new or
// restored one with the same name. It tells them apart by their Raft group. r is the stream's current replica, or nil
// if this node has none.
//
// The first call records the group in the notice. If the stream is later deleted or recreated, the notice is reduced to
// a warning. In all other cases it is returned unchanged.
func (s *Store) noticeForGroup(notice DamageNotice, r *replica) DamageNotice {
	if notice.State == "" || notice.State == StateUnrepaired { // there is no notice, or no repair
		return notice
	}

	if notice.Group == "" {
		if r != nil {
			notice.Group = r.Group
		}
		return notice
	}

	wasRecreated := r != nil && r.Group != notice.Group
	wasDeleted := r == nil && notice.AwaitsReplacement() && !exists(filepath.Join(s.raftRoot(), notice.Group))
	if wasRecreated || wasDeleted {
		return notice.asWarningOnly()
	}
	return notice
}

// asWarningOnly returns the notice without any repair state. The files that were set aside are kept.
func (n DamageNotice) asWarningOnly() DamageNotice {
	return DamageNotice{
		Stream: n.Stream, Part: n.Part, What: n.What,
		Since: n.Since, FoundAt: n.FoundAt, Created: n.Created, State: StateQuarantined,
	}
}

// withConsumersChecked returns the notice without its Exposure, if the order says that the membership service has dealt
// with the affected consumers.
func (n DamageNotice) withConsumersChecked(order Order) DamageNotice {
	if order.ConsumersChecked && n.Exposure != nil {
		n.Exposure = nil
		n.Skipped = order.Skipped
	}
	return n
}
