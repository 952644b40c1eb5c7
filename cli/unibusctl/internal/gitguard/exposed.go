package gitguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

const (
	gitTimeout = 5 * time.Second
	// maxSecretBytes is the size above which a file is assumed to be data, and isn't searched for keys.
	maxSecretBytes = 256 << 10
)

// secretNamePattern matches unibus's secret files that can't be recognised by their content.
var secretNamePattern = regexp.MustCompile(`\.(pass|age|secret)$|/offsite/|/offsite\.json$|/secrets\.conf$`)

// Path is a file or a directory that a command reads or writes.
type Path struct {
	Name     string
	IsSecret bool // secret whatever it contains; otherwise each file's name and content decide
}

// Exposure lists secret files by their absolute paths.
type Exposure struct {
	Tracked   []string // already in Git's index
	Unignored []string // not ignored, so git add would add them
}

// FindExposed returns the secret files in or below paths that Git tracks or doesn't ignore. It skips paths outside a
// repository without running Git, and finds nothing if Git isn't installed. If it returns an error, the result may be
// incomplete.
func FindExposed(ctx context.Context, paths []Path) (exposure Exposure, firstErr error) {
	ctx, cancel := context.WithTimeout(ctx, gitTimeout)
	defer cancel()

	isSecret := map[string]bool{}
	for _, p := range paths {
		root, relPath := findRepository(p.Name)
		if root == "" {
			continue
		}
		// List the tracked and the unignored files. Disable fsmonitor, with which a repository's configuration could
		// run a program.
		listing, err := exec.CommandContext(ctx, "git", "-C", root, "-c", "core.fsmonitor=", "--literal-pathspecs",
			"ls-files", "-z", "-t", "--cached", "--others", "--exclude-standard", "--", relPath).Output()
		if err != nil && !errors.Is(err, exec.ErrNotFound) && mayHoldSecret(p) { // a failure matters only if there may be a secret
			firstErr = cmp.Or(firstErr, fmt.Errorf("%s: %s", p.Name, describeFailure(ctx, err)))
		}

		// Each entry is "STATUS NAME", where the status "?" means untracked.
		for entry := range strings.SplitSeq(string(listing), "\x00") {
			status, name, _ := strings.Cut(entry, " ")
			file := filepath.Join(root, name)
			if name == "" || isSecret[file] {
				continue // the empty entry at the end, or a secret that is already listed
			}

			isSecret[file] = p.IsSecret || secretNamePattern.MatchString("/"+name) || containsSecret(file)
			switch {
			case !isSecret[file]:
			case status == "?":
				exposure.Unignored = append(exposure.Unignored, file)
			default:
				exposure.Tracked = append(exposure.Tracked, file)
			}
		}
	}
	return exposure, firstErr
}

// mayHoldSecret reports whether p is or could contain a secret, in which case a failure to check it matters.
func mayHoldSecret(p Path) bool {
	info, err := os.Stat(p.Name)
	return p.IsSecret || (err == nil && info.IsDir()) || secretNamePattern.MatchString("/"+p.Name) || containsSecret(p.Name)
}

// describeFailure explains why git failed: a timeout, the first line of its stderr, or else err itself.
func describeFailure(ctx context.Context, err error) string {
	if ctx.Err() != nil {
		return "git has not answered within " + gitTimeout.String()
	}
	if exit, hasRun := errors.AsType[*exec.ExitError](err); hasRun && len(exit.Stderr) > 0 {
		first, _, _ := strings.Cut(string(exit.Stderr), "\n")
		return first
	}
	return err.Error()
}

// findRepository returns the root of the Git work tree that contains path, and path relative to that root. Both are
// empty if path doesn't exist or isn't in a work tree.
func findRepository(path string) (root, relPath string) {
	absolute, err := filepath.Abs(path)
	if err == nil {
		absolute, err = filepath.EvalSymlinks(absolute)
	}
	if err != nil || path == "" {
		return "", ""
	}

	for dir := absolute; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, ".git")); err == nil {
			relPath, _ = filepath.Rel(dir, absolute) // can't fail: both are absolute
			return dir, relPath
		}
	}
	return "", ""
}

// containsSecret reports whether file is a small regular file with a key, token or other secret in it.
func containsSecret(file string) bool {
	if info, err := os.Lstat(file); err != nil || !info.Mode().IsRegular() || info.Size() > maxSecretBytes {
		return false
	}

	// ReadText would reject a binary file, which may contain a secret too. Without its NUL bytes, a secret in UTF-16 is
	// found even if the file has no byte order mark.
	data, err := userfile.ReadFile(file, maxSecretBytes)
	return err == nil && bus.ContainsSecret(strings.ReplaceAll(string(userfile.NormalizeText(data)), "\x00", ""))
}
