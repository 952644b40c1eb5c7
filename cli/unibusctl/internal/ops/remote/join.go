package remote

import (
	"context"
	"fmt"
	"strings"

	"unibus.internal/bus"
)

// JoinState shows whether a host is free to become a node, or already is or was one.
type JoinState struct {
	HasStore     bool
	StartsAtBoot bool
	// Replaces is the node that this host is replacing. It is set between BeginJoin and EndJoin, and is the node's own
	// name unless the replacement has a new name.
	Replaces string
}

// JoinState asks the host whether it has a node's data, starts unibus at boot, or is in the middle of a join.
func (h *Host) JoinState(ctx context.Context) (JoinState, error) {
	output, err := h.Run(ctx, "join_state")
	return output.JoinState(), err
}

// JoinState parses the output of the script's join_state function.
func (o ScriptOutput) JoinState() JoinState {
	return JoinState{HasStore: o.Get("store") != "", StartsAtBoot: o.Get("enabled") != "", Replaces: o.Get("joining")}
}

// StoreInUseError returns the error that rejects a host as a new node because its store isn't empty.
func (h *Host) StoreInUseError() error {
	return bus.E(bus.Conflict, "host %s already has the data of a node in %s, which this command does not delete", h.SSH, h.State).
		WithHint("choose a host without unibus data. To repair that node instead: unibusctl cluster status")
}

// ListedFile is a file on a node.
type ListedFile struct {
	Path, SHA256 string
	Size         int
}

// ListFiles returns the path, size and checksum of the node's files that match the shell patterns.
func (h *Host) ListFiles(ctx context.Context, patterns []string) (files []ListedFile, err error) {
	// join_list is a function of the script that runs on the node. It prints "listed SHA256 SIZE PATH" for each file.
	output, err := h.Run(ctx, append([]string{"join_list"}, patterns...)...)
	for _, line := range output {
		var f ListedFile
		if _, err := fmt.Sscanf(line, "listed %s %d %s", &f.SHA256, &f.Size, &f.Path); err == nil && f.Size >= 0 {
			files = append(files, f)
		}
	}
	return files, err
}

// Download fetches the listed files from the node, and verifies their checksums. Unlike Read, it can handle large files
// and has no time limit.
func (h *Host) Download(ctx context.Context, listed []ListedFile) (files []File, err error) {
	var paths []string
	stdout := limitedBuffer{limit: maxStderrBytes} // leave room for whatever the login shell prints
	for _, f := range listed {
		paths = append(paths, f.Path)
		stdout.limit += f.Size
	}

	// Fetch all files with a single cat, after a line that marks where their data begins.
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, rootShellCommand)
	cmd.Stdin = strings.NewReader(bus.Command("echo; echo begin; exec cat -- %s", paths) + "\n")
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil {
		return nil, h.commandError(ctx, "ssh", err, stderr.String())
	}

	// Split the data by the listed sizes.
	_, rest, _ := strings.Cut(stdout.String(), beginMark)
	for _, want := range listed {
		f := File{Name: want.Path, Data: []byte(rest[:min(want.Size, len(rest))])}
		if f.checksum() != want.SHA256 {
			return nil, bus.E(bus.Unavailable, "node %s sent a copy of %s that does not match its checksum",
				h.Name, want.Path).WithHint("repeat the command")
		}
		rest = rest[len(f.Data):]
		files = append(files, f)
	}
	return files, nil
}
