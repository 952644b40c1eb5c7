package storecheck

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/services/membership/internal/storedisk"
)

// State says what has happened to the files of a damaged replica.
type State string

// The states of a DamageNotice.
const (
	StateInUse       State = "in_use"    // the server still uses the damaged files; its next start quarantines them
	StateQuarantined State = "set_aside" // the damaged files were moved away, and the server gets new ones
	StateRestored    State = "put_back"  // the server uses the damaged files, because an operator or the nodes want that
	// StateUnrepaired is for a stream of an application account that has fewer than three replicas. Its files stay in use.
	StateUnrepaired State = "unrepaired"
)

// DamageNotice records that a replica was found damaged. It stays until Clear is called.
type DamageNotice struct {
	Stream string    `json:"stream"` // name of the stream, ACCOUNT/STREAM, or MetaGroup
	Part   Part      `json:"part"`
	What   string    `json:"what"`
	Since  time.Time `json:"since"` // time of the first finding
	State  State     `json:"state"`
	Forced bool      `json:"forced,omitempty"` // quarantine the replica even if the next check finds nothing

	Group     string    `json:"group,omitempty"`      // Raft group of the replica, which a new stream of the same name does not share
	FoundAt   time.Time `json:"found,omitzero"`       // time of the newest finding; an Order names it
	LostBytes int64     `json:"lost_bytes,omitempty"` // an estimate, by which the nodes compare suspected copies

	Copy          QuarantinedCopy `json:"copy,omitzero"`   // the files that were set aside, for as long as nothing has replaced them
	Held          bool            `json:"held,omitempty"`  // the replica does not run until an Order says what becomes of its log
	PendingAction Action          `json:"begun,omitempty"` // the order that a check was carrying out when it was interrupted

	OverriddenAt time.Time `json:"overridden,omitzero"` // when an operator has asked for a decision without the third node

	Chosen    bool `json:"chosen,omitempty"`    // the nodes have recovered the stream from these files
	Preserved bool `json:"preserved,omitempty"` // this replica was not suspected, but its files were kept because another was chosen

	// Only streams of application accounts have the following three fields.
	Created          time.Time `json:"created,omitzero"`  // of the stream, which a new one of the same name does not share
	NotCausedByApp   bool      `json:"proven,omitempty"`  // no program can have caused the damage, so the server may restart for it
	RewoundConsumers string    `json:"rewound,omitempty"` // the consumers that have lost their position with the replica

	Exposure *Exposure `json:"exposure,omitempty"` // set until the consumers have been checked
	Skipped  string    `json:"skipped,omitempty"`  // what consumers may have skipped for good
}

// QuarantinedCopy describes the files of a replica that were set aside, and from which the stream could still be recovered.
type QuarantinedCopy struct {
	Dir      string   `json:"dir"`
	Snapshot uint64   `json:"snapshot,omitempty"` // index of the Raft snapshot that the messages go with
	Position Position `json:"position,omitzero"`  // of the log, if the replica is held; zero if that is unusable
}

// AwaitsReplacement reports whether the files that were set aside still wait for a replacement.
func (n DamageNotice) AwaitsReplacement() bool { return n.Copy.Dir != "" }

// UsesDamagedFiles reports whether the server runs on files that must not be the source of a catch-up.
func (n DamageNotice) UsesDamagedFiles() bool {
	return n.State == StateInUse || (n.State == StateRestored && !n.Chosen)
}

// isVerdictFinal reports whether no further inspection of the running server's files could change the notice.
func (n DamageNotice) isVerdictFinal() bool {
	return n.UsesDamagedFiles() && (n.Part == PartMessages || n.State == StateRestored)
}

// hasNotableChangeFrom reports whether a check has changed the notice in a way that is worth logging.
func (n DamageNotice) hasNotableChangeFrom(before DamageNotice) bool {
	return n.State != "" && (n.State != before.State || n.What != before.What || n.Held != before.Held)
}

// Report is the result of the background check, which the membership service reads.
type Report struct {
	Notices []DamageNotice `json:"notices"`
	Problem string         `json:"problem,omitempty"` // why some files are not checked

	// HasFailedAtStart means that the last Check has failed, so the next one may not carry out its orders either.
	HasFailedAtStart bool `json:"failed_at_start,omitempty"`

	// Stalled has the streams of application accounts whose replica has lacked the end of its Raft snapshot since before the server
	// started, with the snapshot's last sequence number.
	Stalled map[string]uint64 `json:"stalled,omitempty"`

	Resync *ResyncState `json:"empty_start,omitempty"`

	// Exchange is set from an exchange of the store under the running server until an operator accepts it. Meanwhile the server
	// stays stopped, and no replica may be repaired.
	Exchange *storedisk.Exchange `json:"exchange,omitempty"`
}

// ReadReport reads the report file that Store.Watch writes. It also returns the time of the last check, which is the
// file's modification time.
func ReadReport(path string) (r Report, checked time.Time, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return r, checked, err
	}
	err = readJSON(path, &r)
	return r, info.ModTime(), err
}

func (s *Store) noticeDir(id string) string { return filepath.Join(s.stateDir, "damaged", idPath(id)) }

// notices returns the stored damage notices, keyed by ID. A notice that cannot be read is replaced by a
// placeholder, so that the damage is still reported.
func (s *Store) notices() (map[string]DamageNotice, error) {
	names, err := listIDs(s.noticeDir(""))
	out := map[string]DamageNotice{}
	for _, name := range names {
		var n DamageNotice
		if err := readJSON(filepath.Join(s.noticeDir(name), "notice.json"), &n); err != nil {
			n = DamageNotice{Part: PartMessages, What: "the notice of its damage cannot be read", State: StateQuarantined}
		}
		n.Stream = name
		out[name] = n
	}
	return out, err
}

func (s *Store) saveNotice(n DamageNotice) error {
	if err := s.mkdir(s.noticeDir(n.Stream)); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(s.noticeDir(n.Stream), "notice.json"), n, 0o600, true); err != nil {
		return err
	}
	now := s.now()
	return errors.Join(syncDir(s.noticeDir(n.Stream)), os.Chtimes(s.noticeDir(""), now, now)) // Watch wakes up
}

// severity ranks the parts of a replica, the least serious first. The check repairs the first two at once; the
// others wait for a restart of the server.
func severity(p Part) int {
	return slices.Index([]Part{PartIndex, PartConsumer, PartPeers, PartTerm, PartLog, PartMessages}, p)
}

// addFindings returns a replica's damage notice updated with newly found damage. old is the existing notice, or the
// zero value if there is none.
func addFindings(old DamageNotice, stream string, found []damage, now time.Time) DamageNotice {
	n := old
	now = now.UTC().Truncate(time.Millisecond)
	if n.Since.IsZero() {
		n.Stream = stream
		n.Since = now
		n.FoundAt = now
	}
	worst := slices.MaxFunc(found, func(a, b damage) int { return severity(a.part) - severity(b.part) })
	switch isRepaired := severity(worst.part) <= severity(PartConsumer); {
	case n.State == StateRestored && !n.Chosen, n.State == StateInUse && severity(n.Part) >= severity(worst.part):
	case isRepaired && n.State == "":
		n.Part = worst.part
		n.What = worst.description
		n.State = StateQuarantined
	case !isRepaired:
		n.Part = worst.part
		n.What = worst.description
		n.State = StateInUse
		n.FoundAt = now
		n.Chosen = false
		n.Preserved = false
		if !n.AwaitsReplacement() {
			n.LostBytes = 0
			for _, d := range found {
				n.LostBytes += d.lostBytes
			}
		}
	}
	return n
}

// withFindings is addFindings for an inspection, whose ledger says which consumers are exposed.
func (n DamageNotice) withFindings(in *inspection) DamageNotice {
	updated := addFindings(n, in.id(), in.findings, in.now)
	updated.Created = in.App.Created
	isProven := slices.ContainsFunc(in.findings, func(d damage) bool { return d.notCausedByApp })
	updated.NotCausedByApp = isProven || (n.NotCausedByApp && (n.State == StateInUse || n.AwaitsReplacement()))
	if updated.State == StateInUse {
		updated.Exposure = in.exposure(n.Exposure)
	}
	return updated
}

// isAcceptedDamage reports whether an inspection has only found the known damage again, in a replica that the nodes have
// chosen in spite of that damage.
func (n DamageNotice) isAcceptedDamage(in *inspection) bool {
	return n.Chosen && in.firstFinding() == n.What
}

// withoutObsoleteQuarantine returns the notice without its Copy if a replica that is running has got its messages from a leader, or
// has begun to follow a newer snapshot. The files that were set aside must then never be put back.
func (n DamageNotice) withoutObsoleteQuarantine(in *inspection) DamageNotice {
	isSuperseded := in.isComplete || in.snapshot.index != n.Copy.Snapshot
	if n.AwaitsReplacement() && !n.Held && isSuperseded {
		n.Copy = QuarantinedCopy{}
	}
	return n
}

// noticeForGroup returns the notice of a stream whose replica is r, which may be nil. If the stream was deleted, only the
// warning and the files stay: the rest must not apply to a stream that is restored or created under its name.
func (s *Store) noticeForGroup(n DamageNotice, r *replica) DamageNotice {
	switch {
	case n.State == "", n.State == StateUnrepaired:
	case n.Group == "" && r != nil:
		n.Group = r.Group
	case n.Group == "", r != nil && r.Group == n.Group:
	case r != nil, n.AwaitsReplacement() && !exists(filepath.Join(s.raftRoot(), n.Group)):
		return n.asWarningOnly()
	}
	return n
}

// asWarningOnly returns a notice that only warns, and keeps the files that were set aside.
func (n DamageNotice) asWarningOnly() DamageNotice {
	return DamageNotice{Stream: n.Stream, Part: n.Part, What: n.What, Since: n.Since, FoundAt: n.FoundAt, Created: n.Created, State: StateQuarantined}
}

// withConsumersChecked returns the notice after the membership service has dealt with its Exposure, if the order says so.
func (n DamageNotice) withConsumersChecked(order Order) DamageNotice {
	if order.ConsumersChecked && n.Exposure != nil {
		n.Exposure = nil
		n.Skipped = order.Skipped
	}
	return n
}
