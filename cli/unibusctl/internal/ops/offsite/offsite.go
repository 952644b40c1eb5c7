// Package offsite represents an off-site backup destination: an rclone remote or a mounted directory. It also provides the
// shell script that nodes use to upload, list and download backups there.
//
// A script is used so that the same code works on hosts where unibus isn't installed yet, and on older releases, which can
// only upload backups by running a custom command. It is installed on each node with the other files that uploads need.
package offsite

import (
	_ "embed" // for the script
	"errors"
	"fmt"
	"maps"
	"path"
	"regexp"
	"strings"

	"unibus.internal/bus"
)

// Destination is where backups are stored off-site: an rclone remote, such as offsite:bucket/unibus, or a directory
// that each node has mounted.
type Destination string

// RcloneConfig is the name of the secret that defines rclone remotes.
const RcloneConfig = "rclone.conf"

// scriptName begins with a dot, so that it can't collide with the name of a secret.
const scriptName = ".place.sh"

//go:embed place.sh
var script []byte

var (
	remotePattern = regexp.MustCompile(`^\w[\w.+-]*:[\pL\w ./+=-]*$`)
	// The sandbox of unibus-backup@.service can only be opened for these directories: see backup_sandbox.
	directoryPattern = regexp.MustCompile(`^/(mnt|media|srv)(/[\pL\w .+=-]+)*$`)
)

// Parse checks that text is an rclone remote or a permitted directory. Its errors quote nothing that could contain a
// password.
func Parse(text string) (Destination, error) {
	switch {
	case strings.Contains(text, "://"):
		return "", errors.New("the backup destination cannot be a URL: define a remote in rclone.conf, and specify it as REMOTE:BUCKET")
	case remotePattern.MatchString(text):
		return Destination(text), nil
	case directoryPattern.MatchString(path.Clean(text)):
		return Destination(path.Clean(text)), nil
	case path.IsAbs(text):
		return "", fmt.Errorf("the nodes cannot write backups to %q: mount the share below /mnt, /media or /srv, "+
			"at a path without special characters", text)
	}
	return "", errors.New("the backup destination must be an rclone remote with its colon, such as offsite:unibus, " +
		"or a mounted directory, such as /mnt/backups")
}

// IsDirectory reports whether the destination is a directory that is mounted on the nodes.
func (d Destination) IsDirectory() bool { return path.IsAbs(string(d)) }

// IsRemote reports whether the destination is an rclone remote, which needs rclone and RcloneConfig.
func (d Destination) IsRemote() bool { return d != "" && !d.IsDirectory() }

// Command returns a shell command that runs the script for this destination with the given arguments. It must run in a
// directory that has [Files].
func (d Destination) Command(args ...string) string {
	command := "bash " + scriptName
	for _, arg := range append([]string{string(d)}, args...) {
		command += bus.Command(" %s", arg)
	}
	return command
}

// BackupCommand returns the upload command for the nodes' scheduled backups.
func (d Destination) BackupCommand() string {
	return d.Command("store") + ` "$UNIBUS_BACKUP_NAME" "$UNIBUS_BACKUP_BYTES"`
}

// Files returns the files that a Command needs in its working directory: the script, and the given secrets.
func Files(secrets map[string][]byte) map[string][]byte {
	files := map[string][]byte{scriptName: script}
	maps.Copy(files, secrets)
	return files
}
