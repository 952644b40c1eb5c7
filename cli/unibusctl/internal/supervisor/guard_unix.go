//go:build unix

package supervisor

import (
	"os"
	"os/exec"
	"syscall"
)

// guardScript reads the pid of a command's shell, and kills the command's processes if no second line follows. It finds
// them by the same rule as processSet.refresh, using only shell builtins, since it may run when memory has run out. It
// gives them no time to clean up, because another worker may get their job within a second.
const guardScript = `
trap '' HUP INT TERM
read -r root || exit
read -r dismissal && exit
members=" $root "
read -r self rest </proc/self/stat
[ "$self" = $$ ] && grown=1
while [ "$grown" ]; do
	grown=
	for file in /proc/[0-9]*/stat; do
		read -r stat <"$file" || continue
		set -- ${stat%% *} ${stat##*) }
		case $members in
		*" $1 "*) ;;
		*" $3 "* | *" $4 "* | *" $5 "*) members="$members$1 " grown=1 ;;
		esac
	done
done
for pid in $members; do
	kill -s KILL -- "-$pid"
	kill -s KILL "$pid"
done
`

// guard is a process that kills a command's processes if this process dies first, which it notices because the kernel
// closes its stdin. It is a shell, and not a copy of this program, so that it is cheap and survives a kill of all
// processes with our name.
type guard struct {
	lifeline *os.File // the write end of its stdin
}

// startGuard starts a guard: a shell in its own session that kills the supervised command's processes if this process
// dies. This process holds the only write end (lifeline) of the pipe on the guard's stdin, so the guard reads EOF when
// that happens.
func (s *Supervisor) startGuard() (*guard, error) {
	stdin, lifeline, err := os.Pipe()
	if err != nil {
		return nil, &StartError{err}
	}
	defer stdin.Close() //nolint:errcheck // the guard has its own copy

	cmd := exec.Command(shell, "-c", `eval "$GUARD"`, "exec-guard") // "exec-guard" becomes the shell's $0
	cmd.Env = []string{"GUARD=" + guardScript}                      // not as an argument, which would fill the output of ps
	cmd.Stdin = stdin
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if _, err := s.start(cmd); err != nil {
		_ = lifeline.Close() // nothing was written, so the error doesn't matter
		return nil, err
	}
	return &guard{lifeline: lifeline}, nil
}

// command returns the shell that runs line. The shell itself sends its pid to the guard before it runs line, so that line is
// guarded at whatever moment this process dies.
func (g *guard) command(line string) *exec.Cmd {
	cmd := exec.Command(shell, "-c", `echo $$ >&3 && exec "$0" -c "$1" 3>&-`, shell, line)
	cmd.ExtraFiles = []*os.File{g.lifeline}
	return cmd
}

// dismiss makes the guard exit without killing the command's processes.
func (g *guard) dismiss() {
	_, _ = g.lifeline.WriteString("\n\n") // two lines, in case the shell has not written the first; it fails if the guard is gone
	_ = g.lifeline.Close()
}
