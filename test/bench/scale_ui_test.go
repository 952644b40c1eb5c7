package bench

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"unibus.internal/test/cluster"
)

// This file runs the web UI's rows of BenchmarkScale. It asks for the data as a browser does, but draws nothing.

// idleTime is how long an idle row stays on a page.
const idleTime = 12 * time.Second

// openPage times a page until some of its sections have arrived. args are the page's route and those sections.
func (a *attempt) openPage(ctx context.Context, args []string) ([]byte, error) {
	return nil, a.withWebUI(ctx, func(ctx context.Context, u *webUI) error {
		return a.timedInUI(ctx, u, func() error { return errorOf(u.loadPage(ctx, args[0], args[1:])) })
	})
}

// stayOnPage opens a page like openPage, and then times idleTime on it.
func (a *attempt) stayOnPage(ctx context.Context, args []string) ([]byte, error) {
	return nil, a.withWebUI(ctx, func(ctx context.Context, u *webUI) error {
		events, err := u.loadPage(ctx, args[0], args[1:])
		if err != nil {
			return err
		}
		ended := make(chan error, 1)
		go func() { ended <- errorOf(io.Copy(io.Discard, events)) }()

		return a.timedInUI(ctx, u, func() error {
			select {
			case err := <-ended:
				return fmt.Errorf("the page's events ended early: %w", cmp.Or(err, io.EOF))
			case <-time.After(idleTime):
				return nil
			}
		})
	})
}

// postAction times what a button or form sends. args are the action's name and its JSON body.
func (a *attempt) postAction(ctx context.Context, args []string) ([]byte, error) {
	return nil, a.withWebUI(ctx, func(ctx context.Context, u *webUI) error {
		return a.timedInUI(ctx, u, func() error { return u.post(ctx, "/do/"+args[0], args[1], new(any)) })
	})
}

// webUI is a running "unibusctl ui" with a session.
type webUI struct {
	pid             int
	origin, session string
}

// withWebUI calls use with a new web UI of the row's actor, which therefore has nothing cached. The context that use gets
// ends when it returns.
func (a *attempt) withWebUI(ctx context.Context, use func(context.Context, *webUI) error) error {
	cmd := a.command(ctx, "ui", "--no-open")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })

	u, err := enterWebUI(ctx, cmd.Process.Pid, stdout)
	if err == nil {
		err = use(ctx, u)
	}
	cancel()
	_ = cmd.Wait() // it was killed
	if err != nil {
		return fmt.Errorf("%w: %s", err, &stderr)
	}
	return nil
}

// enterWebUI starts a session with the link that a web UI prints.
func enterWebUI(ctx context.Context, pid int, stdout io.Reader) (*webUI, error) {
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		return nil, err
	}
	link, err := url.Parse(strings.TrimSpace(line))
	if err != nil {
		return nil, err
	}

	u := &webUI{pid: pid, origin: "http://127.0.0.1:" + link.Port()}
	var login struct{ Session string }
	err = u.post(ctx, "/enter", fmt.Sprintf(`{"secret":%q}`, link.Fragment), &login)
	u.session = login.Session
	return u, err
}

// timedInUI is like timed, and also stores what the UI's process has used.
func (a *attempt) timedInUI(ctx context.Context, u *webUI, do func() error) error {
	return a.timed(ctx, func() error {
		before, err := processCPU(u.pid)
		if err != nil {
			return err
		}
		if err := do(); err != nil {
			return err
		}
		after, err := processCPU(u.pid)
		if err != nil {
			return err
		}

		kib, err := cluster.ProcessMemoryKiB(u.pid, "VmHWM")
		a.cost.ownCPU, a.cost.peakMiB = after-before, float64(kib)/1024
		return err
	})
}

// send returns the body of a successful response, which the caller must close.
func (u *webUI) send(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, u.origin+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{"Origin": {u.origin}, "Content-Type": {"application/json"}, "Authorization": {"Bearer " + u.session}}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		defer func() { _ = response.Body.Close() }()
		text, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s: %s", response.Status, text)
	}
	return response.Body, nil
}

func (u *webUI) post(ctx context.Context, path, body string, result any) error {
	response, err := u.send(ctx, http.MethodPost, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = response.Close() }()
	return json.NewDecoder(response).Decode(result)
}

// loadPage opens a page, and waits until the given sections have arrived. It returns the page's further events, which end
// with ctx.
func (u *webUI) loadPage(ctx context.Context, page string, sections []string) (io.Reader, error) {
	events, err := u.send(ctx, http.MethodGet, "/events?at="+url.QueryEscape(page), "")
	if err != nil {
		return nil, err
	}
	giveUp := time.AfterFunc(time.Minute, func() { _ = events.Close() }) // a misspelt section never arrives
	defer giveUp.Stop()

	decoder := json.NewDecoder(events)
	for waiting := slices.Clone(sections); len(waiting) > 0; {
		var event struct {
			Is    string
			Fault json.RawMessage
		}
		if err := decoder.Decode(&event); err != nil {
			return nil, fmt.Errorf("wait for %v: %w", waiting, err)
		}
		if event.Fault != nil && slices.Contains(waiting, event.Is) {
			return nil, fmt.Errorf("section %s: %s", event.Is, event.Fault)
		}
		waiting = slices.DeleteFunc(waiting, func(section string) bool { return section == event.Is })
	}
	return events, nil
}
