package dialog

import "time"

// Program is the name of the command, as it appears in messages and error hints.
const Program = "unibusctl"

const (
	// ReadTimeout is the default timeout of read-only commands. It is long enough to try a third node after two that
	// hang.
	ReadTimeout = 12 * time.Second
	// ChangeTimeout is the default timeout of commands that change state. It allows for one slow node and a retry on a
	// second.
	ChangeTimeout = 40 * time.Second
)

// Invocation says how a command was run: its command line, the global flags, and the cluster that it is about.
type Invocation struct {
	Command string   // the command as typed, such as "unibusctl user revoke"; for hints
	Args    []string // the arguments of Command, without flags
	Argv    []string // the whole command line, without the program's name

	JSON    bool          // print data as JSON
	Verbose bool          // print details at a terminal too
	Quiet   bool          // print only errors on Err
	Yes     bool          // skip confirmation prompts
	NoInput bool          // fail instead of prompting
	Timeout time.Duration // value of --timeout; 0 means each command's default
	Version string        // program version; if empty, the version from the build info is used

	// Heading names the cluster and its hosts. It is printed once, before the first plan or confirmation prompt.
	Heading string
	// InventoryPath is the path of the cluster's inventory file. Unfinished changes are recorded next to it, unless it
	// is empty.
	InventoryPath string
	// AroundQuestion wraps each confirmation prompt, so that a command can release its lock while ask waits for the
	// answer. It may be nil.
	AroundQuestion func(ask func() error) error
}
