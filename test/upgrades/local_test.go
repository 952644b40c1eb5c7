package upgrades

import (
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// No command of this release stops a running local cluster of level 11. The steps that they print convert it, and until the last of
// them the earlier release can still run the data.
func TestConvertFromLevel11(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	o := localOperator{cluster.NewLocalRunner(t)}
	today, old := o.Bin, cluster.Released(t, cluster.Release11)
	o.Bin = old
	o.fillCluster()
	o.want("unibusctl user revoke mallory --yes", "")
	processes := o.Processes()

	o.Bin = today
	for _, command := range []string{"local up", "local up --foreground", "local restart n1", "account add stats --yes"} {
		o.wantFailure("unibusctl "+command, "No process was stopped")
	}
	o.wantFailure("unibusctl --direct user list --timeout 5s", "cluster convert")
	o.wantFailure("unibusctl --direct cluster convert --yes", "still running")
	for name, p := range processes {
		if !p.Alive() {
			t.Errorf("%s was stopped", name)
		}
	}
	o.Bin = old
	o.want("unibusctl cluster wait", "")
	o.wantContents()

	o.Bin = today
	steps := stepsIn(o.wantFailure("unibusctl local up", "cp -a"))
	if len(steps) != 5 {
		t.Fatalf("the steps are %q", steps)
	}
	stop, copyData, start, convert, check := steps[0], steps[1], steps[2], steps[3], steps[4]
	o.want(stop+" && "+copyData, "")
	o.wantFailure(start, "accept no clients")

	o.Bin = old
	o.want("unibusctl local down && unibusctl local up", "")
	o.wantContents()

	// A service or container keeps running while it waits.
	o.Bin = today
	o.want(stop, "")
	o.want(`unibusctl local up --foreground >supervisor.log 2>&1 &`, "")
	o.waitFor("cat supervisor.log", "accept no clients")
	o.want(convert+" --yes && "+check, "converted the data")
	o.wantContents()

	// The copy is the way back.
	o.want(stop+` && rm -r "$dir" && mv "$dir.old" "$dir"`, "")
	o.Bin = old
	o.want("unibusctl local up", "")
	o.wantContents()
}

var stepCommand = regexp.MustCompile(`(?m)^\d\. .*: (.*)$`)

// stepsIn returns the commands at the ends of the numbered lines of a command's output.
func stepsIn(output string) (commands []string) {
	for _, step := range stepCommand.FindAllStringSubmatch(output, -1) {
		commands = append(commands, step[1])
	}
	return commands
}

// wantFailure runs a command that must exit with code 1 and print these words. It returns the output.
func (o localOperator) wantFailure(command, words string) string {
	o.T.Helper()
	out, err := o.run(command)
	if exit, _ := errors.AsType[*exec.ExitError](err); exit == nil || exit.ExitCode() != 1 || !strings.Contains(out, words) {
		o.T.Fatalf("%s: %v, want exit code 1 and %q:\n%s", command, err, words, out)
	}
	return out
}
