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

// Check finds out, without running it, whether a command can start at all. The exit codes 126 and 127 cannot tell, because a
// correct script also exits with them when one input makes it call a missing tool.
//
// It returns a *StartError if no process can be started at present. Any other error proves that the command fails for every
// input: there is no shell, its syntax is wrong, or the program with which it begins cannot be run. nil proves nothing.
func (s *Supervisor) Check(ctx context.Context, line string, environ []string) error {
	c := checker{Supervisor: s, environ: environ}
	if _, err := os.Stat(shell); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("the shell %s was not found", shell)
	}
	// Only a syntax error gives exit code 2. Any other failure is a fault of the machine, and not of the command.
	complaint, ok, err := c.ask(ctx, shell+" -n -c "+quote(line)+" 2>&1 || exit $(($? == 2 ? 1 : 3))")
	switch {
	case err != nil:
		return err
	case !ok:
		return errors.New(complaint)
	}
	dir, words := parseFirstProgram(line)
	if len(words) == 0 {
		return nil
	}
	c.dir = dir
	if err := c.checkProgram(ctx, words[0], true); err != nil {
		return err
	}
	isShell := words[0] == "sh" || words[0] == "bash"
	if isShell && len(words) > 1 && !strings.HasPrefix(words[1], "-") {
		_, err := os.Stat(c.path(words[1]))
		if errors.Is(err, fs.ErrNotExist) && c.checkProgram(ctx, words[1], false) != nil { // bash also searches PATH
			return fmt.Errorf("%s is not found", words[1])
		}
	}
	return nil
}

type checker struct {
	*Supervisor
	environ []string
	dir     string // in which the program is started
}

func quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

func (c checker) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(c.dir, name)
}

// ask runs a line of our own, and returns the last line of its stdout and whether it has succeeded.
func (c checker) ask(ctx context.Context, line string) (answer string, ok bool, err error) {
	stdin, err := NewInput(nil) // a real run needs one too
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
	case errors.As(err, &exit) && exit.ExitCode() == 1: // the line has ended with 1 on purpose
		return stdout.LastLine(), false, nil
	}
	return "", false, &StartError{err}
}

// checkProgram returns an error if name, or with followsInterpreter the program in its #! line, cannot be run.
func (c checker) checkProgram(ctx context.Context, name string, followsInterpreter bool) error {
	path := c.path(name)
	if !strings.Contains(name, "/") {
		found, ok, err := c.ask(ctx, "cd "+quote(c.path("."))+" >/dev/null; command -v "+quote(name)+" || exit 1")
		switch {
		case err != nil:
			return err
		case !ok:
			return fmt.Errorf("%q is not found", name)
		case !filepath.IsAbs(found): // a builtin or keyword
			return nil
		}
		path = found
	}
	switch info, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%q is not found", name)
	case errors.Is(err, fs.ErrPermission), err == nil && !isExecutable(path, info):
		return fmt.Errorf("%q is not executable", name)
	}
	if !followsInterpreter {
		return nil
	}
	for _, interpreter := range readInterpreters(path) {
		if err := c.checkProgram(ctx, interpreter, false); err != nil {
			return fmt.Errorf("the interpreter of %s: %w", name, err)
		}
	}
	return nil
}

func isExecutable(path string, info fs.FileInfo) bool {
	abs, err := filepath.Abs(path)
	if err != nil {
		return true
	}
	_, err = exec.LookPath(abs)
	return !info.IsDir() && !errors.Is(err, fs.ErrPermission)
}

// readInterpreters returns the programs that the #! line of a file needs.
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

// parseFirstProgram returns the leading literal words of the first program that line runs, and the directory of a cd before it.
// It returns no words if the program depends on the input, or if line can succeed without it.
func parseFirstProgram(line string) (dir string, words []string) {
	line = strings.TrimSpace(line)
	if strings.ContainsAny(inertText.ReplaceAllString(line, ""), ";|&\n") {
		return "", nil
	}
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
	for len(words) > 0 && (words[0] == "exec" || strings.Contains(words[0], "=")) {
		if strings.HasPrefix(words[0], "PATH=") {
			return "", nil
		}
		words = words[1:]
	}
	if len(words) > 0 && (words[0] == "&&" || strings.HasPrefix(words[0], "-")) {
		return "", nil
	}
	return dir, words
}
