package supervisor

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// checkTimeout limits each shell that Check runs.
const checkTimeout = 10 * time.Second

// Check determines whether the shell command in line can start at all, without running it. A real run couldn't prove
// that by its exit codes 126 and 127, because a correct script also exits with them when one input makes it call a
// missing tool.
//
// It returns a *StartError if no process can be started at present. Any other error proves that the command fails for
// every input: there is no shell, its syntax is wrong, or its first program cannot be run. A nil result proves nothing.
func (s *Supervisor) Check(ctx context.Context, line string, environ []string) error {
	c := checker{Supervisor: s, environ: environ}
	if _, err := os.Stat(shell); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the shell %s was not found", shell)
	}
	// Check the syntax with sh -n, which exits with code 2 only for a syntax error. That is mapped to 1, which means
	// "no" to runProbe. Any other failure is the host's fault, and is mapped to 3.
	syntaxError, ok, err := c.runProbe(ctx, shell+" -n -c "+shellQuote(line)+" 2>&1 || exit $(($? == 2 ? 1 : 3))")
	switch {
	case err != nil:
		return err
	case !ok:
		return errors.New(syntaxError)
	}

	// Check that the first program exists and is executable.
	dir, words := parseFirstProgram(line)
	if len(words) == 0 {
		return nil
	}
	c.dir = dir
	if err := c.checkProgram(ctx, words[0]); err != nil {
		return err
	}

	// For "sh SCRIPT" or "bash SCRIPT", check that the script exists too.
	isShell := words[0] == "sh" || words[0] == "bash"
	if isShell && len(words) > 1 && !strings.HasPrefix(words[1], "-") {
		_, err := os.Stat(c.path(words[1]))
		if errors.Is(err, fs.ErrNotExist) && !c.isRunnable(ctx, words[1]) { // bash also searches PATH
			return fmt.Errorf("%s is not found", words[1])
		}
	}
	return nil
}

type checker struct {
	*Supervisor
	environ []string
	dir     string // directory in which the program is started
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

func (c checker) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(c.dir, name)
}

// runProbe runs a shell line that answers a yes-or-no question by exiting with 0 or 1. It returns the last line of its
// stdout, and whether the answer was yes. Any other outcome is returned as a *StartError.
func (c checker) runProbe(ctx context.Context, line string) (answer string, ok bool, err error) {
	stdin, err := NewInput(nil) // a real run needs an input file too, so test that one can be created
	if err != nil {
		return "", false, err
	}
	defer stdin.Close() //nolint:errcheck // it is empty

	stdout := &Output{MaxTail: 4 << 10}
	_, err = c.Run(ctx, Command{Line: line, Environ: c.environ, Stdin: stdin, Stdout: stdout, Timeout: checkTimeout})

	exit := new(exec.ExitError)
	switch {
	case err == nil, errors.As(err, new(*StartError)):
		return stdout.LastLine(), err == nil, err
	case errors.As(err, &exit) && exit.ExitCode() == 1:
		return stdout.LastLine(), false, nil
	}
	return "", false, &StartError{err}
}

// checkProgram returns an error if the program called name, or the interpreter in its #! line, cannot be run.
func (c checker) checkProgram(ctx context.Context, name string) error {
	path, err := c.findExecutable(ctx, name)
	if err != nil || path == "" {
		return err
	}
	for _, interpreter := range readInterpreters(path) {
		if _, err := c.findExecutable(ctx, interpreter); err != nil {
			return fmt.Errorf("the interpreter of %s: %w", name, err)
		}
	}
	return nil
}

func (c checker) isRunnable(ctx context.Context, name string) bool {
	_, err := c.findExecutable(ctx, name)
	return err == nil
}

// findExecutable returns the path of the program called name, or an error if it is missing or not executable. A builtin
// or keyword of the shell has no path.
func (c checker) findExecutable(ctx context.Context, name string) (string, error) {
	path := c.path(name)

	// Let the shell resolve a bare name, using the command's own PATH.
	if !strings.Contains(name, "/") {
		resolved, ok, err := c.runProbe(ctx, "cd "+shellQuote(c.path("."))+" >/dev/null; command -v "+shellQuote(name)+" || exit 1")
		switch {
		case err != nil:
			return "", err
		case !ok:
			return "", fmt.Errorf("%q is not found", name)
		case !filepath.IsAbs(resolved): // a builtin or keyword
			return "", nil
		}
		path = resolved
	}

	switch info, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist):
		return "", fmt.Errorf("%q is not found", name)
	case errors.Is(err, fs.ErrPermission), err == nil && !isExecutable(path, info):
		return "", fmt.Errorf("%q is not executable", name)
	}
	return path, nil
}

// isExecutable reports whether the file at path may be executed. If that can't be determined, it returns true.
func isExecutable(path string, info fs.FileInfo) bool {
	abs, err := filepath.Abs(path)
	if err != nil {
		return true
	}
	_, err = exec.LookPath(abs)
	return !info.IsDir() && !errors.Is(err, fs.ErrPermission)
}

// readInterpreters returns the programs that a script's #! line needs: the interpreter, or both env and its argument
// for "#!/usr/bin/env NAME". It returns nil if the file is not a readable script.
func readInterpreters(path string) []string {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close() //nolint:errcheck // only read

	line, err := bufio.NewReader(io.LimitReader(f, 256)).ReadString('\n')
	line, isScript := strings.CutPrefix(line, "#!")
	// A carriage return counts as part of the name, as it does for the kernel.
	words := strings.FieldsFunc(line, func(c rune) bool { return c == ' ' || c == '\t' || c == '\n' })
	switch {
	case err != nil || !isScript || len(words) == 0:
		return nil
	case filepath.Base(words[0]) == "env" && len(words) == 2 && !strings.HasPrefix(words[1], "-"):
		return words
	}
	return words[:1]
}

var (
	// inertText matches quoted text, and the operators that do not hide a failure of the line's first program.
	inertText = regexp.MustCompile(`'[^']*'|"(?:\\.|[^"\\])*"|\\.|&&|[<>]&`)
	// literalWord matches a first word that the shell does not expand.
	literalWord = regexp.MustCompile(`^[ \t]*(&&|[\w./+@:,=-]+|'[^']+'|"[^"$\\` + "`" + `]+")(?:[ \t]|$)`)
)

// parseFirstProgram finds the first program that a shell command line runs. It returns that program's name and leading
// literal arguments, and the directory of a preceding "cd DIR &&". It returns no words if it can't be sure which
// program runs, or if line can succeed without that program.
func parseFirstProgram(line string) (dir string, words []string) {
	line = strings.TrimSpace(line)

	// Give up on pipelines, lists and background jobs, which can hide the program's failure. inertText first removes
	// quoted text and harmless operators such as &&.
	if strings.ContainsAny(inertText.ReplaceAllString(line, ""), ";|&\n") {
		return "", nil
	}

	// Collect words up to the first one that the shell would expand, and remove their quotes.
	for m := literalWord.FindStringSubmatch(line); m != nil; m = literalWord.FindStringSubmatch(line) {
		word := m[1]
		if word[0] == '\'' || word[0] == '"' {
			word = word[1 : len(word)-1]
		}
		words = append(words, word)
		line = line[len(m[0]):]
	}

	if len(words) > 2 && words[0] == "cd" && words[2] == "&&" {
		if info, err := os.Stat(words[1]); err != nil || !info.IsDir() {
			return "", nil
		}
		dir = words[1]
		words = words[3:]
	}

	// Skip "exec" and variable assignments. A changed PATH makes the program unknown.
	for len(words) > 0 && (words[0] == "exec" || strings.Contains(words[0], "=")) {
		if strings.HasPrefix(words[0], "PATH=") {
			return "", nil
		}
		words = words[1:]
	}

	// What remains must start with a program name, and not with an operator or an option of exec.
	if len(words) > 0 && (words[0] == "&&" || strings.HasPrefix(words[0], "-")) {
		return "", nil
	}
	return dir, words
}
