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
	"unibus.internal/internal/wording"
)

// sshTimeout limits one ssh command. Installing all files takes about a second.
const sshTimeout = 2 * time.Minute

// changeTimeout replaces sshTimeout for a command that may restart nats-server. It covers TimeoutStopSec and
// TimeoutStartSec of the server's unit, because a large store takes minutes to check and to catch up.
const changeTimeout = 8 * time.Minute

// exitSSHFailed is the exit code with which ssh reports its own failure, rather than that of the remote command.
const exitSSHFailed = 255

// rootShellCommand is the remote command that ssh runs to start a root shell. The shell reads the script from stdin, so that
// none of it appears in the node's process list. The login shell may be fish or csh, so the command is only a program with a
// single-quoted argument.
const rootShellCommand = `sh -c 'if [ "$(id -u)" = 0 ]; then exec sh -s; else exec sudo -n sh -s; fi'`

// beginMark separates the script's output from anything that the login shell's profile printed, which may not end in a
// newline.
const beginMark = "\nbegin\n"

// Limits on the output read from a node. They protect the operator's host from a compromised node; legitimate output
// contains at most configuration files.
const (
	maxStdoutBytes = 16 << 20 // bytes
	maxStderrBytes = 64 << 10
)

// sshOptions returns the options for every ssh call. They keep ssh from prompting or waiting long. The operator's own
// configuration still determines keys and known hosts. However, nothing is forwarded, because root on one node could
// use a forwarded agent, display or port to reach the other nodes.
func (h *Host) sshOptions() []string {
	out := []string{
		"-o", "BatchMode=yes", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=3",
		"-o", "ForwardAgent=no", "-o", "ForwardX11=no", "-o", "ClearAllForwardings=yes", "-o", "Tunnel=no", "-o", "PermitLocalCommand=no", "-o", "RequestTTY=no",
		"-o", "RemoteCommand=none", // ssh rejects our command if the configuration has one too, such as "tmux attach"
	}
	if h.transport.SSHConfig != "" {
		out = append([]string{"-F", h.transport.SSHConfig}, out...)
	}
	return out
}

// Run calls a read-only function of the node script on the node, as root. words holds the function's name and its
// arguments, which are passed unchanged. The script first checks that the host has the node name from the inventory,
// because an address can point to a different host.
//
// Run returns a bus.Conflict error if the function reports a failure. It returns a bus.Unavailable error if the output
// is incomplete, in which case the function may or may not have done its work. It rejects functions that modify the
// node: use LockedHost.Change for those.
func (h *Host) Run(ctx context.Context, words ...string) (ScriptOutput, error) {
	if !IsReadOnly(words[0]) {
		return nil, bus.E(bus.Internal, "internal error: action %s would change node %s without the lock that prevents concurrent deployments", words[0], h.Name)
	}
	return h.call(ctx, words...)
}

// call runs a function of the node script over ssh, as root, and returns the lines that it printed. words holds the
// function's name and arguments. Unlike Run, it also allows functions that modify the node.
func (h *Host) call(ctx context.Context, words ...string) (ScriptOutput, error) {
	return h.callWithin(ctx, sshTimeout, words...)
}

// callWithin runs a function of the node script, and gives up after timeout.
func (h *Host) callWithin(ctx context.Context, timeout time.Duration, words ...string) (ScriptOutput, error) {
	if h.IsLocal() {
		return nil, bus.E(bus.Invalid, "node %s has no systemd units, because it is deployed to a local directory rather than a host", h.Name)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	stdout := limitedBuffer{limit: maxStdoutBytes}
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, rootShellCommand)
	cmd.Stdin = h.scriptCalling(ctx, words)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	if errors.Is(err, exec.ErrWaitDelay) { // the pipes stayed open; the "end" line shows whether the output is complete
		err = nil
	}

	if stdout.overflowed {
		return nil, bus.E(bus.Unavailable, "the output of an ssh command is too large: node "+
			"%s sends more than %d MiB, which no healthy node does", h.Name,
			maxStdoutBytes>>20).WithHint("investigate the host %s: it may be compromised", h.SSH)
	}

	// Drop whatever the login shell printed before the script began.
	preamble, text, hasBegun := strings.Cut("\n"+stdout.String(), beginMark)
	if !hasBegun {
		text = stdout.String()
	}

	// The script reports a failure with a "fault" line.
	output := ScriptOutput(strings.Split(strings.TrimSuffix(text, "\n"), "\n"))
	if fault := output.Get("fault"); fault != "" {
		return nil, bus.E(bus.Conflict, "%s: %s", h.Name, fault)
	}
	// Complete output ends with an "end" line, after which the login shell may print more.
	endIndex := slices.Index(output, "end")
	if err != nil || endIndex < 0 {
		if hasBegun {
			preamble = ""
		}

		// If the script never began, include stdout in the error: cloud images print the permitted login user there.
		return nil, h.commandError(ctx, "ssh", err, preamble+"\n"+stderr.String())
	}
	return output[:endIndex], nil
}

// scriptCalling returns the input for the node's root shell: the node script, this command's lock token, and a call of
// the script's main function with the node's name and words as quoted arguments.
func (h *Host) scriptCalling(ctx context.Context, words []string) *bytes.Buffer {
	var script bytes.Buffer
	script.WriteString(nodeScript)
	fmt.Fprintf(&script, "lock_token=%s\n", tokensOf(ctx)[h.SSH]) // tokensOf maps each ssh address to the token of the lock held there

	script.WriteString("main")
	for _, word := range append([]string{h.Name}, words...) {
		fmt.Fprintf(&script, " '%s'", strings.ReplaceAll(word, "'", `'\''`))
	}
	script.WriteString("\n")
	return &script
}

// limitedBuffer keeps the first limit bytes of a program's output. Beyond that, writes fail, which terminates the
// program. With discardOverflow, the excess is dropped instead.
type limitedBuffer struct {
	strings.Builder
	limit                       int
	discardOverflow, overflowed bool
}

var errOutputTooLarge = errors.New("too much output")

// Write stores as much of p as fits within the limit. If some is left over, it returns errOutputTooLarge, unless
// discardOverflow is set.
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

// commandError returns a bus.Unavailable error for a program, usually ssh, that failed for this node. It includes the
// most useful line of the program's output, and a hint for fixing the problem.
func (h *Host) commandError(ctx context.Context, program string, err error, output string) error {
	var exit *exec.ExitError
	if ctx.Err() != nil {
		err = ctx.Err()
	}

	// Use the last line, unless another has a known cause: ssh may print a warning after the real reason. Some patterns
	// omit their first letter, so that they match either case.
	lines := strings.Split(strings.TrimSpace(output), "\n")
	detail := lines[len(lines)-1]
	for _, l := range lines {
		switch {
		case strings.Contains(l, "lease login as"): // a cloud image that permits only a certain user
			return bus.E(bus.Unavailable, "%s: %s", h.Name,
				wording.OneLine(l)).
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

// loginHint returns advice for a failed ssh login. Unless the login came from the command line, it adds how to save a
// personal one.
func (h *Host) loginHint(advice string) bus.ShellLiteral {
	if h.transport.hasExplicitLogin {
		return bus.ShellLiteral(advice)
	}
	return bus.ShellLiteral(advice + bus.Command("; to set your own login: unibusctl cluster login %s USER@HOST", h.Name))
}

// readBySSH returns the contents of the named files on a remote node, by name. Relative names are in EtcDir, and
// missing files are omitted.
func (h *Host) readBySSH(ctx context.Context, names []string) (map[string][]byte, error) {
	contents := map[string][]byte{}
	nameByPath := map[string]string{}
	if len(names) == 0 {
		return contents, nil
	}

	scriptArgs := []string{"contents"}
	for _, name := range names {
		fullPath := name
		if !path.IsAbs(name) {
			fullPath = path.Join(EtcDir, name)
		}
		nameByPath[fullPath] = name
		scriptArgs = append(scriptArgs, fullPath)
	}

	output, err := h.Run(ctx, scriptArgs...)
	if err != nil {
		return nil, err
	}

	// Each file is printed as "content PATH BASE64". The last field is absent for an empty file.
	for _, line := range output {
		if fields := strings.Fields(line); len(fields) >= 2 && fields[0] == "content" {
			data, err := base64.StdEncoding.DecodeString(strings.Join(fields[2:], ""))
			if err != nil {
				return nil, bus.E(bus.Internal, "%s: cannot decode the copy of %s received from the node", h.Name, fields[1])
			}
			contents[nameByPath[fields[1]]] = data
		}
	}
	return contents, nil
}
