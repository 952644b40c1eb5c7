package term

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"unicode/utf16"

	"golang.org/x/term"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// Screen is an output stream, stdout or stderr, that sanitizes what is printed. It has no Write method, so a command can print
// only through the [Console]. Names, messages and errors come from other users and from nodes, and must not be able to control
// the operator's terminal.
type Screen struct {
	w           io.Writer
	width       int             // fixed width from NewTerminalScreen; 0 means query the terminal
	interrupted <-chan struct{} // Console.Interrupted; nil if writes cannot be interrupted
	isStale     *atomic.Bool    // the next print clears the window; nil without --watch
}

// NewScreen returns a Screen that prints to w.
func NewScreen(w io.Writer) Screen { return NewTerminalScreen(w, 0 /* ask w */) }

// print sanitizes text and writes it. With --watch, the first print of each refresh also clears the terminal.
func (s Screen) print(text string) error {
	text = wording.Printable(text)
	if s.isStale != nil && isTerminal(s.w) && s.isStale.Swap(false) {
		text = clearScreen + text
	}
	_, err := io.WriteString(interruptibleWriter(s), text)
	return err
}

// redraw replaces the line that the cursor is on.
func (s Screen) redraw(line string) {
	fmt.Fprint(interruptibleWriter(s), "\r"+wording.OneLine(line))
}

// RawWriter returns an unsanitized writer for file contents. It fails if the stream is a terminal.
func (s Screen) RawWriter() (io.Writer, error) {
	if isTerminal(s.w) {
		return nil, clierr.Usagef("refusing to write a file to a terminal; specify an output FILE, or redirect stdout")
	}
	return interruptibleWriter(s), nil
}

// WriteDocument writes a document such as an export. A terminal gets it as [wording.Printable] text; a pipe or file gets the exact
// bytes.
func (s Screen) WriteDocument(doc []byte) error {
	if isTerminal(s.w) {
		return s.print(string(doc))
	}
	_, err := interruptibleWriter(s).Write(doc)
	return err
}

// size reports whether the stream is a terminal, and the width of its window. The width is 0 if it is unknown.
func (s Screen) size() (width int, tty bool) {
	if s.width > 0 {
		return s.width, true
	}
	if !isTerminal(s.w) {
		return 0, false
	}

	width, _, _ = term.GetSize(int(s.w.(*os.File).Fd()))
	return width, true
}

func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// PrintableJSON makes valid JSON safe for a terminal, by escaping the characters that [wording.Printable] would replace. The
// result decodes to the same value.
func PrintableJSON(doc []byte) string {
	var b strings.Builder
	b.Grow(len(doc))
	for char, isSafe := range bus.Characters(string(doc)) {
		switch {
		case char == "\t" || char == "\r": // in valid JSON, these occur only between values
			b.WriteByte(' ')
		case isSafe:
			b.WriteString(char)
		default:
			for _, r := range utf16.Encode([]rune(char)) {
				fmt.Fprintf(&b, `\u%04x`, r)
			}
		}
	}
	return b.String()
}
