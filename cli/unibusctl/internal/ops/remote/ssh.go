package remote

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os/exec"
	"path"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// sshTimeout limits one ssh command. Installing all files takes about a second.
const sshTimeout = 2 * time.Minute

// exitSSHFailed is the exit code with which ssh reports its own failure, rather than that of the remote command.
const exitSSHFailed = 255

// rootShellCommand is the remote command that ssh runs to start a root shell. The shell reads the script from stdin, so that
// none of it appears in the node's process list. The login shell may be fish or csh, so the command is only a program with a
// single-quoted argument.
const rootShellCommand = `sh -c 'if [ "$(id -u)" = 0 ]; then exec sh -s; else exec sudo -n sh -s; fi'`

// beginMark separates an answer from what the profile of the login shell has printed, perhaps without a line break.
const beginMark = "\nbegin\n"

// Limits on the output read from a node. They protect the operator's machine from a compromised node; legitimate output
// contains at most configuration files.
const (
	maxStdoutBytes = 16 << 20 // bytes
	maxStderrBytes = 64 << 10
)

// sshOptions returns the options for every call of ssh. ssh must not ask for
// input and must not wait long. The operator's own configuration still decides
// about keys and known hosts. But nothing is forwarded: over a forwarded agent,
// display or port, root on one node could reach the others.
func (h *Host) sshOptions() []string {
	out := []string{
		"-o", "BatchMode=yes", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=3",
		"-o", "ForwardAgent=no", "-o", "ForwardX11=no", "-o", "ClearAllForwardings=yes", "-o", "Tunnel=no", "-o", "PermitLocalCommand=no", "-o", "RequestTTY=no",
	}
	if h.transport.SSHConfig != "" {
		out = append([]string{"-F", h.transport.SSHConfig}, out...)
	}
	return out
}

// Run calls a function of the script node.sh on the node, as root. words holds the function's name and arguments, which
// reach it as they are. The script first checks that the machine has the node name from the inventory,
// because an address can point at another machine. Run returns a bus.Conflict error if the function reports a failure. It
// returns a bus.Unavailable error if the output is incomplete; the function may or may not have done its work.
//
// Run refuses a function that changes the node: that is for LockedHost.Change.
func (h *Host) Run(ctx context.Context, words ...string) (ScriptOutput, error) {
	if !IsReadOnly(words[0]) {
		return nil, bus.E(bus.Internal, "internal error: action %s would change node %s without the lock that prevents concurrent deployments", words[0], h.Name)
	}
	return h.call(ctx, words...)
}

func (h *Host) call(ctx context.Context, words ...string) (ScriptOutput, error) {
	if h.IsLocal() {
		return nil, bus.E(bus.Invalid, "node %s has no systemd units, because it is deployed to a local directory rather than a host", h.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, sshTimeout)
	defer cancel()
	stdout := limitedBuffer{limit: maxStdoutBytes}
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, rootShellCommand)
	cmd.Stdin = h.scriptCalling(ctx, words)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	if errors.Is(err, exec.ErrWaitDelay) { // the output tells whether it is complete
		err = nil
	}
	if stdout.overflowed {
		return nil, bus.E(bus.Unavailable, "the output of an ssh command is too large: node "+
			"%s sends more than %d MiB, which no healthy node does", h.Name,
			maxStdoutBytes>>20).WithHint("investigate the host %s: it may be compromised", h.SSH)
	}
	preamble, text, begun := strings.Cut("\n"+stdout.String(), beginMark)
	if !begun {
		text = stdout.String()
	}
	output := ScriptOutput(strings.Split(strings.TrimSuffix(text, "\n"), "\n"))
	if why := output.Get("fault"); why != "" {
		return nil, bus.E(bus.Conflict, "%s: %s", h.Name, why)
	}
	// A complete answer ends with "end". The login shell may print more as it exits.
	end := slices.Index(output, "end")
	if err != nil || end < 0 {
		if begun {
			preamble = ""
		}
		return nil, h.commandError(ctx, "ssh", err, preamble+"\n"+stderr.String()) // cloud images print the permitted login user on stdout
	}
	return output[:end], nil
}

// scriptCalling returns the script for a node, with a call of the function in words.
func (h *Host) scriptCalling(ctx context.Context, words []string) *bytes.Buffer {
	var in bytes.Buffer
	in.WriteString(nodeScript)
	fmt.Fprintf(&in, "lock_token=%s\n", tokensOf(ctx)[h.SSH])
	in.WriteString("main")
	for _, w := range append([]string{h.Name}, words...) {
		fmt.Fprintf(&in, " '%s'", strings.ReplaceAll(w, "'", `'\''`))
	}
	in.WriteString("\n")
	return &in
}

// limitedBuffer keeps the first limit bytes of a program's output. Beyond that, writes fail, which ends the program;
// with discardOverflow the excess is dropped instead.
type limitedBuffer struct {
	strings.Builder
	limit                       int
	discardOverflow, overflowed bool
}

var errOutputTooLarge = errors.New("too much output")

func (b *limitedBuffer) Write(p []byte) (int, error) {
	keep := min(len(p), b.limit-b.Len())
	b.Builder.Write(p[:keep])
	if keep == len(p) {
		return keep, nil
	}
	b.overflowed = true
	if b.discardOverflow {
		return len(p), nil
	}
	return keep, errOutputTooLarge
}

// commandError returns an error with the node's name and the most useful line of the
// program's output.
func (h *Host) commandError(ctx context.Context, program string, err error, output string) error {
	var exit *exec.ExitError
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	lines := strings.Split(strings.TrimSpace(output), "\n")
	detail := lines[len(lines)-1]
	for _, l := range lines { // ssh may print a warning behind the reason
		switch {
		case strings.Contains(l, "lease login as"):
			return bus.E(bus.Unavailable, "%s: %s", h.Name,
				term.OneLine(l)).
				WithHint("%s", h.loginHint("log in as that user, who needs sudo without a password"))
		case strings.Contains(l, "No space left"), strings.Contains(l, "ermission denied"), strings.Contains(l, "verification failed"):
			detail = l
		}
	}
	if detail == "" && err != nil {
		detail = err.Error()
	}
	if errors.As(err, &exit) && exit.ExitCode() == exitSSHFailed {
		login := h.Login(ctx)
		return bus.E(bus.Unavailable, "%s is not reached by ssh %s: %s", h.Name, login, detail).
			WithHint("%s", h.loginHint(bus.Command("ssh %s true", login)))
	}
	return bus.E(bus.Unavailable, "%s: %s failed: %s", h.Name, program,
		detail).WithHint("fix the problem on %s, and repeat the command to continue", h.Name)
}

func (h *Host) loginHint(first string) bus.ShellLiteral {
	if h.transport.hasExplicitLogin {
		return bus.ShellLiteral(first)
	}
	return bus.ShellLiteral(first + bus.Command("; to set your own login: unibusctl cluster login %s USER@HOST", h.Name))
}

func (h *Host) readBySSH(ctx context.Context, names []string) (map[string][]byte, error) {
	out := map[string][]byte{}
	called := map[string]string{}
	if len(names) == 0 {
		return out, nil
	}
	words := []string{"contents"}
	for _, name := range names {
		at := name
		if !path.IsAbs(name) {
			at = path.Join(EtcDir, name)
		}
		called[at] = name
		words = append(words, at)
	}
	output, err := h.Run(ctx, words...)
	if err != nil {
		return nil, err
	}
	for _, l := range output {
		if f := strings.Fields(l); len(f) >= 2 && f[0] == "content" {
			data, err := base64.StdEncoding.DecodeString(strings.Join(f[2:], ""))
			if err != nil {
				return nil, bus.E(bus.Internal, "%s: cannot decode the copy of %s received from the node", h.Name, f[1])
			}
			out[called[f[1]]] = data
		}
	}
	return out, nil
}
