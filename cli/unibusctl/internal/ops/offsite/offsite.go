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

// Place is a remote of rclone, such as offsite:bucket/unibus, or a directory that each node has mounted.
type Place string

// RcloneConfig is the secret that defines a remote.
const RcloneConfig = "rclone.conf"

// scriptName begins with a dot, as no secret can.
const scriptName = ".place.sh"

//go:embed place.sh
var script []byte

var (
	remotePattern = regexp.MustCompile(`^\w[\w.+-]*:[\pL\w ./+=-]*$`)
	// unibus-backup@.service can be opened only for these directories: see backup_sandbox.
	directoryPattern = regexp.MustCompile(`^/(mnt|media|srv)(/[\pL\w .+=-]+)*$`)
)

// Parse checks the form of a place. Its errors repeat nothing that could hold a password.
func Parse(text string) (Place, error) {
	switch {
	case strings.Contains(text, "://"):
		return "", errors.New("the backup destination cannot be a URL: define a remote in rclone.conf, and specify it as REMOTE:BUCKET")
	case remotePattern.MatchString(text):
		return Place(text), nil
	case directoryPattern.MatchString(path.Clean(text)):
		return Place(path.Clean(text)), nil
	case path.IsAbs(text):
		return "", fmt.Errorf("the nodes cannot write backups to %q: mount the share below /mnt, /media or /srv, "+
			"at a path without special characters", text)
	}
	return "", errors.New("the backup destination must be an rclone remote with its colon, such as offsite:unibus, " +
		"or a mounted directory, such as /mnt/backups")
}

// IsDirectory reports whether the place is mounted on the nodes.
func (p Place) IsDirectory() bool { return path.IsAbs(string(p)) }

// IsRemote reports whether the place needs rclone and RcloneConfig.
func (p Place) IsRemote() bool { return p != "" && !p.IsDirectory() }

// Command returns a call of the script, for a directory with [Files].
func (p Place) Command(words ...string) string {
	command := "bash " + scriptName
	for _, word := range append([]string{string(p)}, words...) {
		command += bus.Command(" %s", word)
	}
	return command
}

// BackupCommand returns the command of the nodes' declaration.
func (p Place) BackupCommand() string {
	return p.Command("store") + ` "$UNIBUS_BACKUP_NAME" "$UNIBUS_BACKUP_BYTES"`
}

// Files returns what a Command needs in its working directory.
func Files(secrets map[string][]byte) map[string][]byte {
	files := map[string][]byte{scriptName: script}
	maps.Copy(files, secrets)
	return files
}
