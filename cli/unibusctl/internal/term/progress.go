package term

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// Progress is a progress line on stderr. It prints nothing if stderr is not a
// terminal.
type Progress struct {
	screen *Screen // nil: print nothing
	name   string
	width  int
	plain  bool
	now    func() time.Time

	mu          sync.Mutex
	startedAt   time.Time
	lastDrawnAt time.Time
	sum         int // the total of all calls to Add
}

const redrawInterval = 100 * time.Millisecond

// Progress returns a new progress line for the named transfer. It prints nothing with --quiet, or if stderr isn't a
// terminal. Several transfers can run at the same time.
func (c *Console) Progress(name string) dialog.Progress {
	p := &Progress{name: wording.OneLine(name), now: c.Now}
	width, tty := c.Err.size()
	if c.Quiet || !tty {
		return p
	}

	p.screen = &c.Err
	p.width = cmp.Or(width, 80)
	p.startedAt = c.Now()
	p.plain = c.Color == "never" || c.Getenv("NO_COLOR") != ""
	return p
}

// Update draws the progress line for done of total bytes. It redraws at most ten times a second, except on completion.
// It is safe for concurrent use.
func (p *Progress) Update(done, total int64) {
	if p.screen == nil { // progress isn't shown
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.now()
	if done < total && now.Sub(p.lastDrawnAt) < redrawInterval {
		return
	}
	p.lastDrawnAt = now
	p.screen.redraw(p.formatLine(done, total, now.Sub(p.startedAt)))
}

// Add counts n more items of work whose total is unknown, and draws the name and the running count, at most ten times a
// second. It is safe for concurrent use.
func (p *Progress) Add(n int) {
	if p.screen == nil { // progress isn't shown
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.sum += n
	if now := p.now(); now.Sub(p.lastDrawnAt) >= redrawInterval {
		p.lastDrawnAt = now
		p.screen.redraw(padOrTruncate(fmt.Sprintf("%s: %d", p.name, p.sum), p.width-1))
	}
}

// formatLine returns the progress line: the name, a bar, the percentage, the sizes and the transfer rate. It leaves out
// the bar if the terminal is too narrow.
func (p *Progress) formatLine(done, total int64, elapsed time.Duration) string {
	fraction := 1.0
	if total > 0 {
		fraction = float64(done) / float64(total)
	}
	stats := fmt.Sprintf(" %3.0f%% %9s of %s", 100*fraction, wording.FormatSize(done), wording.FormatSize(total))
	if seconds := elapsed.Seconds(); seconds >= 1 {
		stats += fmt.Sprintf(", %s/s", wording.FormatSize(int64(float64(done)/seconds)))
	}

	const maxNameWidth = 24
	name := p.name
	if displayWidth(name) > maxNameWidth {
		name = truncateToWidth(name, maxNameWidth-3) + "..."
	}

	// The bar gets the remaining width, less a margin for the spaces and the last column.
	barWidth := p.width - displayWidth(name) - len(stats) - 4
	if barWidth < 8 {
		return padOrTruncate(name+stats, p.width-1)
	}

	full, empty := "█", "░"
	if p.plain {
		full, empty = "#", "."
	}
	filled := int(fraction * float64(barWidth))
	return name + " " + strings.Repeat(full, filled) + strings.Repeat(empty, barWidth-filled) + stats + " "
}

func padOrTruncate(s string, width int) string {
	s = truncateToWidth(s, width)
	return s + strings.Repeat(" ", max(0, width-displayWidth(s)))
}

// truncateToWidth returns the longest prefix of s that fits into this many columns.
func truncateToWidth(s string, width int) string {
	for i, r := range s {
		width -= runeWidth(r)
		if width < 0 {
			return s[:i]
		}
	}
	return s
}

// Clear erases the progress line, so that other output can follow.
func (p *Progress) Clear() {
	if p.screen == nil { // progress isn't shown
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lastDrawnAt.IsZero() {
		return // nothing was drawn
	}

	// Overwrite the line with spaces, and return to its start.
	p.screen.redraw(strings.Repeat(" ", max(0, p.width-1)))
	p.screen.redraw("")
}
