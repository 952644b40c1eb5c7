package cli

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func TestAuditWithoutDoctor(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	output := func(line, want string) (stdout string) {
		t.Helper()
		cluster.WaitFor(t, cluster.Patience, line, func() error {
			r := w.CLI(strings.Fields(line)...)
			if stdout = r.Stdout; r.Code != 0 || !strings.Contains(stdout, want) {
				return fmt.Errorf("no %q in %+v", want, r)
			}
			return nil
		})
		return stdout
	}
	output("room create before", "")
	output("doctor --sys-seed "+w.Seed("sys"), "")
	probe := regexp.MustCompile(`doctor-\w+-out`).FindString(output("audit list --access", "expiry, by the doctor"))
	for _, flags := range []string{"", "--json", "--limit 1"} {
		if shown := output("audit list --access --no-tests "+flags, "before"); strings.Contains(shown, "doctor") {
			t.Errorf("with --no-tests %s:\n%s", flags, shown)
		}
	}
	output("user suspend --yes "+probe, "")
	output("audit list --access --no-tests", probe)
}
