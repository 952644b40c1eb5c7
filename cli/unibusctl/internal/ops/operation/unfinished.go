package operation

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/wording"
)

// UnfinishedPrefix is the name prefix of the files that a command keeps in the cluster directory until it has finished.
// Git ignores them.
const UnfinishedPrefix = ".unfinished-"

// Note records a command that began to change the nodes and hasn't finished. It is a file next to the inventory, so it
// survives a killed process. Notes are only reminders: a command finds out what is left to do from the nodes.
type Note struct {
	Action string    `json:"action"` // see Operation
	Args   []string  `json:"args"`   // the command line, without the program's name
	Dir    string    `json:"dir"`    // the working directory, on which relative paths in Args depend
	Began  time.Time `json:"began"`
	Path   string    `json:"-"`

	Mistake string `json:"mistake,omitempty"` // the error, if the command failed because of something that must be corrected first
}

func (n Note) save() {
	if data, err := json.Marshal(n); err == nil {
		_ = localfile.Replace(n.Path, data, 0o600) // a read-only directory must not stop the change
	}
}

// Command returns the shell command that runs the noted command again.
func (n Note) Command() string {
	command := bus.Command(dialog.Program+" %s", n.Args)
	if n.Dir == "" || localfile.IsSameFile(n.Dir, ".") {
		return command
	}
	return bus.Command("cd %s && ", n.Dir) + command
}

func notePrefix(inventory string) string { return UnfinishedPrefix + filepath.Base(inventory) + "~" }

// Unfinished returns the notes about unfinished commands that are stored next to an inventory file, oldest first. It
// skips any that it can't read.
func Unfinished(inventory string) (notes []Note) {
	dir := filepath.Dir(inventory)
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), notePrefix(inventory)) {
			continue
		}

		note := Note{Path: filepath.Join(dir, entry.Name())}
		if data, err := userfile.ReadText(note.Path); err == nil && json.Unmarshal(data, &note) == nil && len(note.Args) > 0 {
			notes = append(notes, note)
		}
	}

	slices.SortFunc(notes, func(a, b Note) int { return a.Began.Compare(b.Began) })
	return notes
}

// outerNoteKey marks the context of an operation that already has a Note.
type outerNoteKey struct{}

// actWithNote runs act, which applies plan, and leaves a reminder in case it doesn't finish. The reminder is a Note
// file next to the inventory, which tells the operator to run the command again. It is written before act starts, and
// removed when act succeeds.
func (op Operation) actWithNote(ctx context.Context, c dialog.Session, plan Plan, act func(context.Context) error) error {
	// A note needs an inventory to sit next to, and an action to be about. An operation that runs inside another one is
	// covered by the outer note.
	if c.Invoked().InventoryPath == "" || op.Action == "" || ctx.Value(outerNoteKey{}) != nil {
		return act(ctx)
	}

	// The note is filed under the operation's action, such as "cluster.apply". op.NotedAs overrides that if only a run
	// with the same flags can finish the work.
	action := cmp.Or(op.NotedAs, op.Action)

	// The file's name is a hash of the command without its flags (c.Args), so running it again reuses the same note.
	// The note itself has the whole command line (c.Argv), for the operator to repeat.
	id := sha256.Sum256(fmt.Appendf(nil, "%s %s %q", action, c.Invoked().Command, c.Invoked().Args))
	note := Note{Action: action, Args: c.Invoked().Argv, Began: c.Now()}
	note.Path = filepath.Join(filepath.Dir(c.Invoked().InventoryPath), fmt.Sprintf("%s%x", notePrefix(c.Invoked().InventoryPath), id[:4]))
	note.Dir, _ = os.Getwd() // if this fails, the reminder only lacks its cd
	note.save()

	if err := act(context.WithValue(ctx, outerNoteKey{}, true)); err != nil {
		if bus.CodeOf(err) == bus.Invalid {
			note.Mistake = wording.OneLine(bus.RedactSecrets(err.Error()))
			note.save()
		}

		// After Ctrl-C, say how to continue, unless the error already describes the outcome.
		if outcome := new(clierr.OutcomeError); errors.Is(ctx.Err(), context.Canceled) && !errors.As(err, &outcome) {
			c.Infof("The change is not finished. To continue, run the command again: %s", note.Command())
		}
		return err
	}

	// Remove this note. This run may also have completed the work of earlier, interrupted commands (op.Finishes).
	// Remove their notes too, provided that the change went to every node.
	for _, other := range Unfinished(c.Invoked().InventoryPath) {
		if other.Path == note.Path || (!plan.SkipsDownNode && slices.Contains(op.Finishes, other.Action)) {
			_ = os.Remove(other.Path) // a note that stays only causes a needless reminder
		}
	}
	return nil
}
