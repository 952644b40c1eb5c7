package bench

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
)

// This file has the commands of BenchmarkScale. In a command line, {n} stands for the round, {key} for a new public key,
// {token} for a token of shop that differs by round, and <TAB> for a request to complete the word before it. "> FILE"
// saves the output.

var adminCommands = []string{
	"version", "whoami", "cluster status",
	"user list", "--direct user list", "user show " + shopUser, "user secrets",
	"token list", "token list --account shop", "token list --user " + shopUser,
	"workload list", "issuer list", "invite list", "share list", "account list", "account show shop",
	"acl explain " + shopUser, "acl can-i " + shopUser + " read s0.x --account shop", "acl who-can read s0.x --account shop",
	"conn list", "conn problems", "stream list", "stream list shop", "stream show shop/S0", "consumer list",
	"room list", "room show ops", "room members ops", "room pub ops hello", "room history ops", "hook list", "queue list ops",
	"user show u0001<TAB>", "account show s<TAB>", "token revoke ab<TAB>",
	"audit list", "audit list --limit 20", "audit list --user " + shopUser, "audit list --account shop", "audit verify",
	"access export > all.yaml", "apply all.yaml --yes",
	"backup key --out {n}.key", "--direct backup create --out {n}.backup --recipients-file {n}.key.pub",

	"user add cli-{n} {key}", "account grant shop cli-{n}", "account revoke shop cli-{n} --yes",
	"user suspend cli-{n} --yes", "user resume cli-{n}", "user revoke cli-{n} --dry-run", "user revoke cli-{n} --yes",
	"invite create invited-{n}", "token create service-{n} --account shop", "token revoke {token} --yes",
}

var ownerCommands = []string{
	"account list", "account show shop", "token list --account shop", "workload list --account shop", "invite list --account shop",
	"conn list --account shop", "conn problems --account shop", "user show " + shopUser + " --account shop",
	"audit list --account shop", "access export --account shop > shop.yaml", "apply shop.yaml --account shop --yes",
	"token create shop-service-{n} --account shop",
}

// manualCommand matches the heading of a command in the man page.
var manualCommand = regexp.MustCompile(`(?m)^\.SS "?unibusctl ((?:[a-z][a-z-]* ?)+)`)

// knownCommands returns the commands in the output of "unibusctl manual".
func knownCommands(w *scaleWorld) []string {
	var names []string
	for _, match := range manualCommand.FindAllStringSubmatch(strings.ReplaceAll(w.CLI("manual").Stdout, `\-`, "-"), -1) {
		names = append(names, strings.TrimSpace(match[1]))
	}
	if len(names) == 0 {
		w.T.Fatal("the man page has no commands")
	}
	return withKind("command", names)
}

// commandOperations returns the command lines as operations. known has the result of knownCommands.
func commandOperations(known []string) (ops []operation) {
	for _, line := range adminCommands {
		ops = append(ops, operation{
			label: line, covers: commandOf(line, known),
			run: func(ctx context.Context, w *scaleWorld, n int) (processUsage, error) {
				return w.runLine(ctx, nil, line, n)
			},
		})
	}
	for _, line := range ownerCommands {
		ops = append(ops, operation{
			label: "owner: " + line, covers: commandOf(line, known), isNew: true,
			run: func(ctx context.Context, w *scaleWorld, n int) (processUsage, error) {
				return w.runLine(ctx, w.ownerEnv(), line, n)
			},
		})
	}
	return ops
}

// commandOf returns the entry in known that line runs, or "" if it runs none.
func commandOf(line string, known []string) string {
	entry := "command " + strings.TrimPrefix(line, "--direct ") + " "
	i := slices.IndexFunc(known, func(command string) bool { return strings.HasPrefix(entry, command+" ") })
	if i < 0 || strings.HasSuffix(line, "<TAB>") {
		return ""
	}
	return known[i]
}

func (w *scaleWorld) ownerEnv() map[string]string {
	return map[string]string{"UNIBUS_IDENTITY": w.ownerSeed}
}

// runLine runs a command line for the n-th time, with extra environment variables.
func (w *scaleWorld) runLine(ctx context.Context, env map[string]string, line string, n int) (processUsage, error) {
	line, outFile, isSaved := strings.Cut(line, " > ")
	args := strings.Fields(strings.NewReplacer(
		"{n}", fmt.Sprint(n), "{key}", record.RandomPublicKey().NKey(), "{token}", w.shopTokenIDs[shopUsers/2+n],
		"<TAB>", " --generate-bash-completion",
	).Replace(line))

	// A long timeout shows what a slow command costs, instead of failing it.
	cmd := w.CLICommand(env, slices.Concat([]string{"--timeout", operationTimeout.String()}, args)...)
	var stdout, stderr bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr = w.dir, &stdout, &stderr
	if err := cmd.Start(); err != nil {
		return processUsage{}, err
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })()
	peakMiB, err := waitAndWatchMemory(cmd)
	if err != nil {
		return processUsage{}, fmt.Errorf("%w: %s", err, &stderr)
	}

	usage := processUsage{cpu: (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds() * 1000, peakMiB: peakMiB}
	if isSaved {
		return usage, os.WriteFile(filepath.Join(w.dir, outFile), stdout.Bytes(), 0o600)
	}
	return usage, nil
}

// waitAndWatchMemory waits for a started command, and returns the most memory that it was seen to use. The figure that
// the kernel reports at its exit would include the memory of this process, from which it was forked.
func waitAndWatchMemory(cmd *exec.Cmd) (peakMiB float64, err error) {
	pid := cmd.Process.Pid
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case err := <-exited:
			return peakMiB, err
		case <-ticker.C:
			kib, _ := cluster.ProcessMemoryKiB(pid, "VmHWM") // fails once the process has ended
			peakMiB = max(peakMiB, float64(kib)/1024)
		}
	}
}
