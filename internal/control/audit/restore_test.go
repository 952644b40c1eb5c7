package audit

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// savedCopy returns messages as a backup that the key signer has signed contains them.
func savedCopy(messages []stream.Message, signer string) SavedLog {
	return SavedLog{Signer: signer, Records: func(visit func(stream.Record) error) error {
		for _, m := range messages {
			if mainStream.isProbe(m.Subject) {
				continue
			}
			if err := visit(recordOf(m)); err != nil {
				return err
			}
		}
		return nil
	}}
}

// newClusterLog returns the log of a new cluster with another key, whose services have already written and signed.
func newClusterLog(t *testing.T, keyFill byte) *chainBuilder {
	c := newChainBuilder(t)
	c.signer, c.public = auditKey(t, keyFill)
	c.addBlock("membership-n1", fmt.Sprint("boot.", keyFill))
	c.addCheckpoint("membership-n1")
	return c
}

// restore appends logs, as Restore does to a stream with that many free bytes.
func (c *chainBuilder) restore(freeBytes int64, logs ...SavedLog) RestoreReport {
	c.t.Helper()
	r := &restorer{target: mainStream, logs: logs, progress: func(int) {}}
	missingBytes, err := r.findMissing(func(visit func(stream.Record)) error {
		for _, m := range c.stored {
			visit(recordOf(m))
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}

	err = r.appendMissing(missingBytes-freeBytes, func(b *inflightBlock) error {
		c.append(block[json.RawMessage]{Instance: RestoreChain, Entries: b.entries, Restored: b.restored}, nil)
		if size := len(c.stored[len(c.stored)-1].Data); size > 63<<10 {
			c.t.Errorf("a block of %d bytes leaves no room for its headers", size)
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.addCheckpoint("membership-n1")
	return r.report
}

// actions returns the actions that a reader finds in the log, in order.
func (c *chainBuilder) actions() (actions []string) {
	q := query{stream: mainStream}
	for _, m := range c.stored {
		q.forEachRecord(m, func(r bus.AuditRecord) bool { actions = append(actions, r.Action); return true })
	}
	return actions
}

func (c *chainBuilder) wantVerified() {
	c.t.Helper()
	if report := verifyMessages(c.stored, 1, c.public); !report.OK {
		c.t.Errorf("findings: %+v", report.Findings)
	}
}

const ample = 1 << 40

// A restored log keeps the new cluster's entries, has each earlier entry once, and verifies. That stays true if the restore is
// repeated, and after a second loss.
func TestRestoredLogVerifies(t *testing.T) {
	first, second, third := sampleChains(t), newClusterLog(t, 8), newClusterLog(t, 9)
	if report := second.restore(ample, savedCopy(first.stored, first.public)); report.Written != 16 || report.Omitted != 0 {
		t.Errorf("first restore: %+v", report)
	}
	if report := second.restore(ample, savedCopy(first.stored, first.public)); report.Written != 0 {
		t.Errorf("repeated restore: %+v", report)
	}
	second.addBlock("membership-n1", "user.revoke")
	second.addCheckpoint("membership-n1")
	second.wantVerified()

	third.restore(ample, savedCopy(second.stored, second.public))
	third.restore(ample, savedCopy(first.stored, first.public))
	third.wantVerified()
	want := slices.Concat([]string{"boot.9", "boot.8"}, first.actions(), []string{"user.revoke"})
	if got := third.actions(); !slices.Equal(got, want) {
		t.Errorf("entries %q, want %q", got, want)
	}
}

// A log that has survived gets nothing twice.
func TestRestoreIntoSurvivingLog(t *testing.T) {
	c := sampleChains(t)
	saved := savedCopy(c.cloneMessages(), c.public)
	c.addBlock("membership-n1", "user.revoke")
	want := c.actions()
	if report := c.restore(ample, saved); report.Written+report.Omitted != 0 || !slices.Equal(c.actions(), want) {
		t.Errorf("%+v, entries %q", report, c.actions())
	}
}

// The end of a log from a state backup may overlap with the full backup or leave a gap, and either may be restored first.
func TestRestoreOfTwoStretches(t *testing.T) {
	old := sampleChains(t)
	for fullEnd := range len(old.stored) {
		for stateStart := range len(old.stored) {
			full, state := savedCopy(old.stored[:fullEnd], old.public), savedCopy(old.stored[stateStart:], old.public)
			together, stateFirst := newClusterLog(t, 8), newClusterLog(t, 8)
			together.restore(ample, full, state)
			stateFirst.restore(ample, state)
			stateFirst.restore(ample, full)
			together.wantVerified()
			stateFirst.wantVerified()
			if a, b := len(together.actions()), len(stateFirst.actions()); a != b || (stateStart <= fullEnd && a != 17) {
				t.Errorf("up to %d and from %d: %d and %d entries", fullEnd, stateStart, a, b)
			}
		}
	}
}

// Neither a backup nor a restore hides that somebody has changed the log.
func TestRestoreKeepsEvidenceOfTampering(t *testing.T) {
	old := sampleChains(t)
	forger := sampleChains(t)
	forger.signer, forger.public = auditKey(t, 3)
	forger.addCheckpoint("membership-n1")
	altered := old.cloneMessages()
	altered[1].Data = bytes.Replace(altered[1].Data, []byte("user.add.0"), []byte("user.add.9"), 1)
	garbage := stream.Message{Sequence: 15, Subject: subjectPrefix + "x", Data: bytes.Repeat([]byte{0xff}, 63<<10)}

	for problem, messages := range map[string][]stream.Message{
		"altered": altered, "is missing": slices.Delete(old.cloneMessages(), 3, 4), "not trusted": forger.stored,
		"not a readable block": append(old.cloneMessages(), garbage),
	} {
		c := newClusterLog(t, 8)
		c.restore(ample, savedCopy(messages, old.public))
		findings := fmt.Sprint(verifyMessages(c.stored, 1, c.public).Findings)
		if !strings.Contains(findings, "before a restore") || !strings.Contains(findings, problem) {
			t.Errorf("no finding says %q: %s", problem, findings)
		}
	}
}

// If space is short, a restore leaves out the oldest entries instead of pushing out the cluster's own.
func TestRestoreStaysWithinFreeSpace(t *testing.T) {
	const freeBytes = 200 << 10
	old := newChainBuilder(t)
	for i := range 1000 {
		old.addBlock("membership-n1", fmt.Sprint("user.add.", i))
	}
	old.addBlock("membership-n2", slices.Repeat([]string{"connect"}, maxBlockEntries)...)
	old.addCheckpoint("membership-n1")

	c := newClusterLog(t, 8)
	report := c.restore(freeBytes, savedCopy(old.stored, old.public))
	c.wantVerified()
	size := 0
	for _, m := range c.stored {
		size += len(m.Data)
	}
	if size > freeBytes || size < freeBytes*3/4 || report.Written+report.Omitted != 1200 {
		t.Errorf("%d bytes, %+v", size, report)
	}
	if got, want := c.actions()[1:], old.actions()[report.Omitted:]; !slices.Equal(got, want) {
		t.Errorf("the restored entries aren't the newest: %q", got)
	}
}

// An export has the restored entries as ordinary lines. It verifies, and so does one in the raw form that rc.8 writes.
func TestExportOfRestoredLog(t *testing.T) {
	old, c := sampleChains(t), newClusterLog(t, 8)
	c.restore(ample, savedCopy(old.stored, old.public))

	var current, earlier []byte
	for _, m := range c.stored {
		b := bus.AuditBlock{Seq: m.Sequence, Subject: m.Subject, Data: m.Data}
		current = append(current, ExportLines(b)...)
		if m.Subject == subjectPrefix+RestoreChain {
			earlier = append(earlier, rawLine(b)...)
		} else {
			earlier = append(earlier, ExportLines(b)...)
		}
	}
	if !bytes.Contains(current, []byte(`"action":"user.add.2"`)) {
		t.Errorf("a restored entry is missing:\n%s", current)
	}
	for _, file := range [][]byte{current, earlier} {
		v := NewFileVerifier([]string{c.public})
		if err := v.Read("audit.jsonl", bytes.NewReader(file)); err != nil {
			t.Fatal(err)
		}
		if report := v.Report(); !report.OK {
			t.Errorf("findings: %+v", report.Findings)
		}
	}
}

// BenchmarkRestoreOfSmallBlocks measures the CPU time for the costliest kind of log, in which each entry has a block of its own.
func BenchmarkRestoreOfSmallBlocks(b *testing.B) {
	old := newChainBuilder(b)
	var size int64
	for i := range 20_000 {
		old.addBlock("membership-n1", fmt.Sprint("user.add.", i))
		size += int64(len(old.stored[i].Data))
	}

	b.SetBytes(size)
	for b.Loop() {
		newChainBuilder(b).restore(ample, savedCopy(old.stored, old.public))
	}
}
