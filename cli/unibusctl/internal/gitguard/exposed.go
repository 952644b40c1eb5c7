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
)

const (
	gitTimeout = 5 * time.Second
	// maxSecretBytes is the size beyond which a file is data, and is not searched for a key.
	maxSecretBytes = 256 << 10
)

// secretNamePattern matches the files of unibus whose content does not show that they are secret.
var secretNamePattern = regexp.MustCompile(`\.(pass|age|secret)$|/offsite/|/offsite\.json$|/secrets\.conf$`)

// Path is a file or a directory that a command reads or writes.
type Path struct {
	Name     string
	IsSecret bool // whatever it holds; otherwise the name and the content of each file decide
}

// Exposure lists secret files by their absolute paths.
type Exposure struct {
	Tracked   []string // Git has them
	Unignored []string // git add would take them
}

// FindExposed asks Git about the secrets among the paths. It runs no program for a path outside a repository, and finds nothing
// where Git is not installed. After an error, the result may lack secrets.
func FindExposed(ctx context.Context, paths []Path) (e Exposure, failure error) {
	ctx, cancel := context.WithTimeout(ctx, gitTimeout)
	defer cancel()
	isFound := map[string]bool{}
	for _, p := range paths {
		root, inside := findRepository(p.Name)
		if root == "" {
			continue
		}
		// The configuration of a repository can name a program for fsmonitor.
		listed, err := exec.CommandContext(ctx, "git", "-C", root, "-c", "core.fsmonitor=", "--literal-pathspecs",
			"ls-files", "-z", "-t", "--cached", "--others", "--exclude-standard", "--", inside).Output()
		if err != nil && !errors.Is(err, exec.ErrNotFound) && mayHoldSecret(p) {
			failure = cmp.Or(failure, fmt.Errorf("%s: %s", p.Name, describeFailure(ctx, err)))
		}
		for entry := range strings.SplitSeq(string(listed), "\x00") {
			state, name, _ := strings.Cut(entry, " ")
			file := filepath.Join(root, name)
			if name == "" || isFound[file] {
				continue
			}
			isFound[file] = p.IsSecret || secretNamePattern.MatchString("/"+name) || hasSecret(file)
			switch {
			case !isFound[file]:
			case state == "?":
				e.Unignored = append(e.Unignored, file)
			default:
				e.Tracked = append(e.Tracked, file)
			}
		}
	}
	return e, failure
}

func mayHoldSecret(p Path) bool {
	info, err := os.Stat(p.Name)
	return p.IsSecret || (err == nil && info.IsDir()) || secretNamePattern.MatchString("/"+p.Name) || hasSecret(p.Name)
}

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

// findRepository returns the work tree that has an existing path, and the path within it. Both are empty if there is none.
func findRepository(path string) (root, inside string) {
	absolute, err := filepath.Abs(path)
	if err == nil {
		absolute, err = filepath.EvalSymlinks(absolute)
	}
	if err != nil || path == "" {
		return "", ""
	}
	for dir := absolute; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, ".git")); err == nil {
			inside, _ = filepath.Rel(dir, absolute) // both are absolute
			return dir, inside
		}
	}
	return "", ""
}

func hasSecret(file string) bool {
	if info, err := os.Lstat(file); err != nil || !info.Mode().IsRegular() || info.Size() > maxSecretBytes {
		return false
	}
	text, err := bus.ReadText(file)
	return err == nil && bus.ContainsSecret(string(text))
}
