package manual

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const ciPage = "docs/access/access-as-a-file.md"

// ciJobPattern matches a job of the page's workflow: its name, its command and its secret.
var ciJobPattern = regexp.MustCompile(`(?s)\n  (\w+):\n    if: .*?- run: ([^\n]*)\n.*?UNIBUS_CREDENTIAL: \$\{\{ secrets\.(\w+) \}\}`)

// runLine runs a line as the person with this home, or with an empty one, and with more variables.
func (s *session) runLine(user, line string, env ...string) cluster.Result {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), commandTimeout)
	defer cancel()
	return resultOf(s.t, s.shell(ctx, user, line), env...)
}

func resultOf(t *testing.T, cmd *exec.Cmd, env ...string) cluster.Result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd.Env, cmd.Stdout, cmd.Stderr = append(cmd.Env, env...), &stdout, &stderr
	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// want fails the test unless r has the exit code, and these words in its output. It returns stdout.
func (s *session) want(r cluster.Result, code int, words string) string {
	s.t.Helper()
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		s.t.Fatalf("want exit code %d and %q: %+v", code, words, r)
	}
	return r.Stdout
}

// The jobs of the page's workflow, set up with the page's commands, check a pull request, apply a merge and find drift.
func TestCIWorkflow(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	text := cluster.ReadRepositoryFile(t, ciPage)
	p := parsePage(ciPage, text)
	s := startSession(t, p)
	first := slices.IndexFunc(p.steps, func(st *step) bool { return strings.Contains(st.text, "room create access-changes") })
	last := slices.IndexFunc(p.steps, func(st *step) bool { return strings.Contains(st.text, "access export") })
	for _, st := range p.steps[first : last+1] {
		s.perform(st)
	}
	read := func(name string) string { return s.want(s.runLine("admin", "cat "+name), 0, "") }
	secrets := map[string]string{"UNIBUS_PLAN": read("plan.credential"), "UNIBUS_APPLY": read("apply.credential")}
	commands, secretOf := map[string]string{}, map[string]string{}
	for _, m := range ciJobPattern.FindAllStringSubmatch(text, -1) {
		commands[m[1]], secretOf[m[1]] = m[2], secrets[m[3]]
	}
	if len(commands) != 3 {
		t.Fatalf("the workflow has the jobs %q", commands)
	}
	runAs := func(job, credential string) cluster.Result {
		r := s.runLine("runner", commands[job], "UNIBUS_CREDENTIAL="+credential)
		if log := r.Stdout + r.Stderr; strings.Contains(log, "ubc_") || strings.Contains(log, "ubi_") {
			t.Errorf("the log of %s has a secret: %s", job, log)
		}
		return r
	}
	run := func(job string) cluster.Result { return runAs(job, secretOf[job]) }
	exported := read("access.yaml")
	propose := func(file string) {
		if err := os.WriteFile(filepath.Join(s.dir, "access.yaml"), []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	s.want(run("drift"), 0, "")
	change := strings.NewReplacer("\nusers:\n", "\nusers:\n  zoe: {}\n", "\nrooms:\n", "\nrooms:\n  ops:\n    members: {admin: owner, zoe: reader}\n").Replace(exported)
	propose(change + "tests:\n  - zoe: can publish ops\n")
	s.want(run("plan"), 1, "zoe")
	s.want(run("apply"), 1, "zoe")
	propose(change)
	s.want(run("plan"), 0, "room ops, owned by admin")
	s.want(runAs("apply", secretOf["plan"]), 1, "")
	s.want(runAs("apply", ""), 1, "UNIBUS_CREDENTIAL is set but empty")
	s.want(s.runLine("admin", "unibusctl room show ops"), 1, "no room ops")
	s.want(run("drift"), 1, "room ops, owned by admin")

	s.want(run("apply"), 0, "+ create room ops, owned by admin")
	s.want(run("drift"), 0, "")
	join := regexp.MustCompile(`unibusctl join .*`).FindString(s.want(s.runLine("admin", "unibusctl history access-changes"), 0, "zoe runs"))
	s.want(s.runLine("zoe", join), 0, "ops")

	s.want(s.runLine("admin", "unibusctl room add ops zoe --role writer"), 0, "")
	s.want(run("drift"), 1, "zoe")

	propose(exported) // one of very few users leaves
	s.want(run("plan"), 0, "suspend zoe")
	s.want(run("apply"), 0, "")
	if left, err := os.ReadDir(filepath.Join(s.homes, "runner")); err != nil || len(left) > 0 {
		t.Errorf("the jobs have written %v: %v", left, err)
	}
}

// The job with the admin's credential shares no runner with those that a pull request starts.
func TestCIKeepsPullRequestsFromTheAdminsRunner(t *testing.T) {
	jobs := regexp.MustCompile(`(?s)\n  (\w+):\n    if: [^\n]*\n    runs-on: ([^#\n]*).*?secrets\.(\w+)`).
		FindAllStringSubmatch(cluster.ReadRepositoryFile(t, ciPage), -1)
	if len(jobs) != 3 {
		t.Fatalf("the workflow has %d jobs", len(jobs))
	}
	for _, job := range jobs {
		name, runner, secret := job[1], job[2], job[3]
		if isInGroup := strings.Contains(runner, "group:"); isInGroup != (secret == "UNIBUS_APPLY") { // a label keeps nobody out
			t.Errorf("%s has the secret %s, and runs on %s", name, secret, runner)
		}
	}
}
