package remote

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os/exec"
	"slices"
)

// maxInlineBytes is the largest file that is sent inside the script. Only binaries are larger.
const maxInlineBytes = 256 << 10

// uploadCommand is the remote command for an upload. As root, it reads a line with a path, and decompresses the rest of
// stdin into that file. It can't read its script from stdin as rootShellCommand does, because the shell would consume
// some of the data.
const uploadCommand = `sh -c 'if [ "$(id -u)" = 0 ]; then exec sh -c "$0"; else exec sudo -n sh -c "$0"; fi' ` +
	`'umask 077 && read -r path && exec gzip -dc >"$path"'`

// Send copies the changed files into the node's incoming directory, which no service reads. After an interruption, it
// skips the binaries that have already arrived. For a node in a local directory, it does nothing.
func (h LockedHost) Send(ctx context.Context, changes []Change) error {
	if h.IsLocal() {
		return nil
	}

	// Send small files inline, and "-" in place of each large one.
	scriptArgs := []string{"receive"}
	for _, c := range changes {
		content := "-"
		if len(c.Data) <= maxInlineBytes {
			content = base64.StdEncoding.EncodeToString(c.Data)
		}
		scriptArgs = append(scriptArgs, c.checksum(), fmt.Sprintf("%04o", c.Target.Mode), c.Target.Owner, c.Target.Path, content)
	}
	output, err := h.Change(ctx, scriptArgs...)
	if err != nil {
		return err
	}

	// Upload the large files that the node reports as missing. "tree" is the root of its incoming files.
	for _, c := range changes {
		if !slices.Contains(output.All("lacks"), c.Target.Path) {
			continue
		}
		if err := h.upload(ctx, output.Get("tree")+c.Target.Path, c.Data); err != nil {
			return err
		}
	}
	return nil
}

// upload writes data to path on the node, compressing it in transit. It has no time limit, because the link may be
// slow, and ssh detects a dead one.
func (h LockedHost) upload(ctx context.Context, path string, data []byte) error {
	stdin := bytes.NewBufferString(path + "\n")
	compressor, _ := gzip.NewWriterLevel(stdin, gzip.BestSpeed) // the level is valid, and writes to a buffer can't fail
	_, _ = compressor.Write(data)
	_ = compressor.Close()

	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, uploadCommand)
	cmd.Stdin = stdin
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return h.commandError(ctx, "ssh", err, stderr.String())
	}
	return nil
}
