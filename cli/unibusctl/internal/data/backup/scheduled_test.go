package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/natsd/stream"
)

// The nights of one node, with what can go wrong in them.
func TestScheduler(t *testing.T) {
	var now time.Time
	var fault, reported string
	var done []string
	key, _ := age.GenerateX25519Identity()
	signer, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	short := strings.NewReplacer("unibus-202605", "", "00Z", "", ".backup", "").Replace
	day := func(b *bus.BackupInfo) string {
		if b == nil {
			return "-"
		}
		return b.CreatedAt.Format("02")
	}
	s := Scheduler{
		Declaration: &backups.Declaration{EveryMinutes: 1440, AtMinute: 120, Nodes: []string{"n1"}, Keep: 2, Command: "put"},
		Node:        "n1", Dir: t.TempDir(), Now: func() time.Time { return now },
		Create: func(_ context.Context, to Target) (Summary, error) {
			done = append(done, "create")
			switch fault {
			case "empty":
				return Summary{}, &NotBegunError{ErrNoUsers}
			case "disk":
				return Summary{}, errors.New("disk")
			case "stream":
				to.accounts = []*AccountContents{{Omitted: []Omission{{Failed: true}}}}
			}
			to.LeavesTenthFree = false // the test's disk may be fuller
			return to.save(snapshotInfo{now, stream.NewestLevel}, nil, Contents{Messages: true, Files: true}, nil, []age.Recipient{key.Recipient()}, signer)
		},
		Upload: func(_ context.Context, name string, _ io.Reader, _ int64) error {
			done = append(done, short(name))
			if fault == "site" {
				return errors.New("site")
			}
			return nil
		},
		Report: func(_ context.Context, r backups.NodeReport, offsite *bus.BackupInfo) error {
			reported = day(r.Newest) + " " + day(offsite)
			if r.BackupError != "" {
				reported += " failed"
			}
			if r.CopyError != "" {
				reported += " uncopied"
			}
			return nil
		},
	}
	for _, step := range []struct{ at, fault, done, kept, reported string }{
		{"01T1200", "empty", "create", "", "- -"},
		{"01T1201", "", "create 01T1201-n1", "01T1201", "01 01"},
		{"02T0159", "", "", "01T1201", "01 01"},
		{"02T0200", "site", "create 02T0200-n1", "01T1201 02T0200", "02 01 uncopied"},
		{"02T0209", "", "", "01T1201 02T0200", "02 01 uncopied"},
		{"02T0210", "", "02T0200-n1", "01T1201 02T0200", "02 02"},
		{"02T0300", "new command", "02T0200-n1", "01T1201 02T0200", "02 02"},
		{"03T0200", "disk", "create", "01T1201 02T0200", "02 02 failed"},
		{"03T0259", "", "", "01T1201 02T0200", "02 02 failed"},
		{"03T0300", "", "create 03T0300-n1", "02T0200 03T0300", "03 03"},
		{"04T0200", "stream", "create 04T0200-n1.incomplete", "03T0300 04T0200.incomplete", "03 03 failed"},
		{"05T0200", "stream", "create 05T0200-n1.incomplete", "03T0300 04T0200.incomplete 05T0200.incomplete", "03 03 failed"},
		{"05T0230", "new command", "03T0300-n1 05T0200-n1.incomplete", "03T0300 04T0200.incomplete 05T0200.incomplete", "03 03 failed"},
		{"06T0200", "stream", "create 06T0200-n1.incomplete", "03T0300 05T0200.incomplete 06T0200.incomplete", "03 03 failed"},
		{"30T0900", "", "create 30T0900-n1", "06T0200.incomplete 30T0900", "30 30"}, // the clock is wrong
		{"07T0200", "", "create 07T0200-n1", "07T0200 30T0900", "07 07"},
		{"08T0200", "stream", "create 08T0200-n1.incomplete", "07T0200 08T0200.incomplete 30T0900", "07 07 failed"},
	} {
		now, _ = time.Parse("20060102T1504", "202605"+step.at)
		fault, done = step.fault, nil
		if fault == "new command" {
			s.Destination = "since " + step.at
		}
		mustFail := fault == "site" || fault == "disk" || fault == "stream"
		if err := s.Run(t.Context()); (err != nil) != mustFail {
			t.Errorf("%s: the error is %v", step.at, err)
		}
		kept, _ := filepath.Glob(filepath.Join(s.Dir, "*.backup"))
		for i := range kept {
			kept[i] = short(filepath.Base(kept[i]))
		}
		if strings.Join(done, " ") != step.done || strings.Join(kept, " ") != step.kept || reported != step.reported {
			t.Fatalf("%+v: did %v, keeps %v, reports %q", step, done, kept, reported)
		}
	}
}

// A command must not take the beginning of an unreadable file for all of it.
func TestUploadOfUnreadableFile(t *testing.T) {
	stored := filepath.Join(t.TempDir(), "stored")
	command := Command{Line: `cat >/dev/null && touch "$STORED"`, Environ: append(os.Environ(), "STORED="+stored), Timeout: time.Minute}
	err := command.UploadFrom(t.Context(), "name", io.MultiReader(strings.NewReader("half"), iotest.ErrReader(errors.New("bad sector"))), 8)
	if _, statErr := os.Stat(stored); err == nil || !strings.Contains(err.Error(), "bad sector") || statErr == nil {
		t.Errorf("the upload gives %v, and the command has stored it: %v", err, statErr == nil)
	}
}

func TestDeclaredBackupLeavesTenthFree(t *testing.T) {
	for free, fits := range map[uint64]bool{101 << 30: true, 99 << 30: false} {
		w := diskReserveWriter{Writer: io.Discard, written: smallBackupBytes, leavesTenthFree: true}
		w.diskSpace = func() (uint64, uint64, error) { return free, 1000 << 30, nil }
		if _, err := w.Write([]byte("x")); (err == nil) != fits {
			t.Errorf("with %d of 1000 GiB free: %v", free>>30, err)
		}
	}
}

func TestCheckDecryptable(t *testing.T) {
	key, _ := age.GenerateHybridIdentity()
	other, _ := age.GenerateHybridIdentity()
	signer, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	var file bytes.Buffer
	sources := appliedSources(map[string][]byte{"large": make([]byte, 1<<20)}, time.Now())
	if _, _, err := (Target{}).write(&file, snapshotInfo{time.Now(), stream.NewestLevel}, sources, []age.Recipient{key.Recipient()}, signer); err != nil {
		t.Fatal(err)
	}
	head := file.Bytes()[:200<<10]
	if err := CheckDecryptable("head", head, []age.Identity{other, key}); err != nil {
		t.Error(err)
	}
	if CheckDecryptable("head", head, []age.Identity{other}) == nil {
		t.Error("another key passes")
	}
}
