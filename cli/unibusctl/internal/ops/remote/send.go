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

// maxInlineBytes is the size up to which a file travels inside the script. Only programs are larger.
const maxInlineBytes = 256 << 10

// uploadCommand is like rootShellCommand. It reads a line with a path, and unpacks the rest of stdin into that file. A shell that
// reads its script from stdin would swallow some of those data.
const uploadCommand = `sh -c 'if [ "$(id -u)" = 0 ]; then exec sh -c "$0"; else exec sudo -n sh -c "$0"; fi' ` +
	`'umask 077 && read -r path && exec gzip -dc >"$path"'`

// Send copies the changed files into the node's incoming directory, which no program reads. After an interruption it leaves out
// the programs that have arrived. For a directory of this machine Send does nothing.
func (h LockedHost) Send(ctx context.Context, changes []Change) error {
	if h.IsLocal() {
		return nil
	}
	words := []string{"receive"}
	for _, c := range changes {
		content := "-"
		if len(c.Data) <= maxInlineBytes {
			content = base64.StdEncoding.EncodeToString(c.Data)
		}
		words = append(words, c.checksum(), fmt.Sprintf("%04o", c.Target.Mode), c.Target.Owner, c.Target.Path, content)
	}
	output, err := h.Change(ctx, words...)
	if err != nil {
		return err
	}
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

// upload has no time limit, because the link may be slow. ssh notices a dead one.
func (h LockedHost) upload(ctx context.Context, path string, data []byte) error {
	stdin := bytes.NewBufferString(path + "\n")
	packer, _ := gzip.NewWriterLevel(stdin, gzip.BestSpeed) // the level is valid, and a buffer takes every write
	_, _ = packer.Write(data)
	_ = packer.Close()
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, uploadCommand)
	cmd.Stdin = stdin
	cmd.Stderr = &stderr
	if err := cmd.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return h.commandError(ctx, "ssh", err, stderr.String())
	}
	return nil
}
