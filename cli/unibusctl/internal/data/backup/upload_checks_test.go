package backup

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// A command that ends with 0 has stored nothing if an earlier step has failed, or if its file is about to be deleted.
func TestUploadToNowhereFails(t *testing.T) {
	for line, want := range map[string]string{
		`(cat >/dev/null; echo 'denied'; exit 1) 2>&1 | tee -a log`:                        "exit status 1: denied",
		`cat >$UNIBUS_BACKUP_NAME; false; rm $UNIBUS_BACKUP_NAME`:                          "exit status 1",
		`mkdir offsite && cat >offsite/$UNIBUS_BACKUP_NAME`:                                "has left the backup in",
		`cat >$UNIBUS_BACKUP_NAME; cp $UNIBUS_BACKUP_NAME "$SITE"; rm $UNIBUS_BACKUP_NAME`: "<nil>",
		`false || true; cat 2>$UNIBUS_BACKUP_NAME.log | cat >"$SITE/$UNIBUS_BACKUP_NAME"`:  "<nil>",
	} {
		work := t.TempDir()
		environ := append(os.Environ(), "WORK="+work, "SITE="+t.TempDir())
		c := Command{Line: `cd "$WORK"; ` + line, Environ: environ, Timeout: time.Minute, ScratchDirs: []string{work}}
		if err := c.Upload(t.Context(), "a.state", []byte("x")); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %s", line, err, want)
		}
	}
}
