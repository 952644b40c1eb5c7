package backup

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// uploadWith runs a command in which $N is the backup's name, and send stores its stdin at the other site.
func uploadWith(t *testing.T, line string, size int) (hasArrived bool, err error) {
	t.Helper()
	work, err := os.MkdirTemp("/dev/shm", "unibus-test-") // in memory, as on a node
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(work) //nolint:errcheck // it is small
	stored := filepath.Join(t.TempDir(), "stored")
	file := []byte(magic + `{"created_at":"2026-01-01T00:00:00Z","signer":"U"}` + "\n" + strings.Repeat("x", size))
	err = Command{
		Line:        `cd "$WORK"; N=$UNIBUS_BACKUP_NAME; send() { cat >"$STORED"; }; ` + line,
		Environ:     append(os.Environ(), "WORK="+work, "STORED="+stored),
		Timeout:     time.Minute,
		ScratchDirs: []string{work},
	}.Upload(t.Context(), "a.state", file)
	arrived, _ := os.ReadFile(stored)
	return bytes.Equal(arrived, file), err
}

// A command that ends with 0 has stored nothing if a step on the backup's way has failed, or if that way ends in a file that is about
// to be deleted.
func TestUploadToNowhereFails(t *testing.T) {
	for line, want := range map[string]string{
		`(cat >/dev/null; echo 'denied'; exit 1) 2>&1 | tee -a log`: "exit status 1: denied",
		`sh -c 'cat >/dev/null; exit 3' | cat; echo done`:           "exit status 3",
		`cat >$N; false; rm $N`:                                     "exit status 1",
		`(cat >$N; false; rm $N) >log`:                              "exit status 1",
		`mkdir offsite && cat >offsite/$N`:                          "has left the backup in",
		`cat >latest`:                                               "has left the backup in",
		`base64 >$N.txt`:                                            "has left the backup in",
		`cat >$N && cp $N backup@host && rm $N`:                     "backup@host, a temporary directory on the node",
	} {
		for _, size := range []int{1000, 1 << 20} { // smaller and larger than a pipe
			if _, err := uploadWith(t, line, size); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s with %d bytes: %v, want %s", line, size, err, want)
			}
		}
	}
}

// These have stored their backups when a plain sh ran them.
func TestWorkingCommandsKeepWorking(t *testing.T) {
	for _, line := range []string{
		`send 2>&1 | tee -a $N.log`,
		`mkdir .; send`,
		`old=$(ls | grep backup | head -n 1); send`,
		`cat >$N; send <$N; rm $N`,
		`cat >$N && send <$N`,
		`mkdir out; cat >out/$N; cksum out/$N >$N.sum; send <out/$N`,
		`cat >$N; for try in false send; do $try <$N && break; done`,
		`send; code=$?; rm absent || true; said=$(false) || true; exit $code`,
		`[ "$(echo -n 'a\nb')$#" = "$(/bin/sh -c "echo -n 'a\nb'")0" ] && send`,
	} {
		for _, size := range []int{1000, 1 << 20} {
			if hasArrived, err := uploadWith(t, line, size); err != nil || !hasArrived {
				t.Errorf("%s with %d bytes: %v, arrived: %t", line, size, err, hasArrived)
			}
		}
	}
}

// Nothing shows whether such a step was to send the backup. So it is reported, and the command goes on.
func TestFailedStepStopsNoCopy(t *testing.T) {
	hasArrived, err := uploadWith(t, `cat >$N; mkdir .; send <$N`, 1000)
	if !hasArrived || !strings.Contains(fmt.Sprint(err), "|| true") {
		t.Errorf("%v, arrived: %t", err, hasArrived)
	}
}
