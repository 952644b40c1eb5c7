package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file runs the rows of BenchmarkScale, apart from those of the web UI.

// rowKinds has the function for each first word of a row. It gets the other words, and returns the row's result.
var rowKinds = map[string]func(a *attempt, ctx context.Context, args []string) ([]byte, error){
	"unibusctl": (*attempt).runCommand,
	"sdk":       (*attempt).callSDK,
	"http":      (*attempt).sendUnsigned,
	"page":      (*attempt).openPage,
	"idle":      (*attempt).stayOnPage,
	"action":    (*attempt).postAction,
	"text": func(_ *attempt, _ context.Context, args []string) ([]byte, error) {
		return []byte(strings.Join(args, " ") + "\n"), nil
	},
}

// attempt is one run of a row on one cluster.
type attempt struct {
	*scaleWorld
	scaleRow
	round int // from 1
	cost  cost
}

func (a *attempt) run(ctx context.Context) cost {
	if err := a.runAndSave(ctx); err != nil {
		return cost{err: err}
	}
	return a.cost
}

func (a *attempt) runAndSave(ctx context.Context) error {
	if err := os.MkdirAll(a.workDir(), 0o700); err != nil {
		return err
	}
	var args []string
	for _, word := range a.words[1:] {
		args = append(args, os.Expand(word, a.valueOf))
	}

	result, err := rowKinds[a.words[0]](a, ctx, args)
	if err != nil || a.outFile == "" {
		return err
	}
	return os.WriteFile(filepath.Join(a.workDir(), a.outFile), result, 0o600)
}

// workDir returns the directory with the files of this round.
func (a *attempt) workDir() string { return filepath.Join(a.dir, strconv.Itoa(a.round)) }

// valueOf returns the value of a variable in a row. It is the name itself if that is unknown, which makes the row fail.
func (a *attempt) valueOf(name string) string {
	switch name {
	case "n":
		return strconv.Itoa(a.round)
	case "key":
		return record.RandomPublicKey().NKey()
	}
	if value, ok := a.variables[name]; ok {
		return value
	}

	file, field, _ := strings.Cut(name, ".")
	saved, _ := os.ReadFile(filepath.Join(a.workDir(), file))
	if match := regexp.MustCompile(`"` + field + `": ?"?([^",}\s]+)`).FindSubmatch(saved); match != nil {
		return string(match[1])
	}
	return name
}

// actor returns the user who runs the row.
func (a *attempt) actor() *scaleActor {
	for _, tag := range a.tags {
		if actor := a.actors[tag]; actor != nil {
			return actor
		}
	}
	return a.actors["admin"]
}

// command returns an unstarted unibusctl command of the row's actor.
func (a *attempt) command(ctx context.Context, args ...string) *exec.Cmd {
	var cmd *exec.Cmd
	switch {
	case a.has("local"):
		cmd = a.localCommand(ctx, args...)
	case a.has("guest"):
		home := filepath.Join(a.workDir(), "guest")
		cmd = a.CLICommand(map[string]string{"UNIBUS_IDENTITY": "", "HOME": home, "XDG_CONFIG_HOME": home}, args...)
	default:
		cmd = a.CLICommand(map[string]string{"UNIBUS_IDENTITY": a.actor().seedFile}, args...)
	}
	if a.isOlder {
		cmd.Env = append(cmd.Env, "UNIBUS_TIMEOUT="+rowTimeout.String()) // to learn what it costs, instead of seeing it fail
	}
	cmd.Dir = a.workDir()
	return cmd
}

func (a *attempt) runCommand(ctx context.Context, args []string) ([]byte, error) {
	if partial, isCompletion := strings.CutSuffix(args[len(args)-1], "<TAB>"); isCompletion {
		args = append(args[:len(args)-1], partial, "--generate-bash-completion")
	}
	cmd := a.command(ctx, args...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr

	err := a.timed(ctx, func() error { return a.runAndWatch(ctx, cmd) })
	if err != nil {
		return nil, fmt.Errorf("%w: %.2000s%.2000s", err, &stderr, &stdout)
	}
	if slices.Contains(args, "--generate-bash-completion") && stdout.Len() == 0 {
		return nil, errors.New("it completed nothing") // as when it runs out of time
	}
	return stdout.Bytes(), nil
}

// runAndWatch runs cmd, and stores its CPU time and the most memory that it was seen to use. The figure that the kernel
// reports at its exit would include the memory of this process, from which it was forked.
func (a *attempt) runAndWatch(ctx context.Context, cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })()
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	for ticks := time.Tick(5 * time.Millisecond); ; {
		select {
		case <-ticks:
			kib, _ := cluster.ProcessMemoryKiB(cmd.Process.Pid, "VmHWM") // fails once the process has ended
			a.cost.peakMiB = max(a.cost.peakMiB, float64(kib)/1024)
		case err := <-exited:
			a.cost.ownCPU = (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds() * 1000
			if cmd.ProcessState.ExitCode() == a.exitCode {
				return nil
			}
			return err
		}
	}
}

// callSDK calls the method of client.Client that args begins with, and returns its first result as JSON. It uses this
// build's SDK with olderRelease too.
func (a *attempt) callSDK(ctx context.Context, args []string) ([]byte, error) {
	client := a.actor().client
	if a.has("guest") {
		client = a.SDK(a.T, team.NewPerson(a.T, "guest"))
	}
	method := reflect.ValueOf(client).MethodByName(args[0])
	in, err := parseArguments(ctx, method.Type(), args[1:])
	if err != nil {
		return nil, err
	}

	var out []reflect.Value
	err = a.timed(ctx, func() error {
		out = method.Call(in)
		err, _ := reflect.TypeAssert[error](out[len(out)-1])
		return err
	})
	if err != nil || a.outFile == "" {
		return nil, err
	}
	return json.Marshal(out[0].Interface())
}

// parseArguments returns ctx and the values of words as arguments for a method. Missing ones get their zero value.
func parseArguments(ctx context.Context, method reflect.Type, words []string) ([]reflect.Value, error) {
	count := method.NumIn()
	if method.IsVariadic() {
		count--
	}

	in := []reflect.Value{reflect.ValueOf(ctx)}
	for i := 1; i < count; i++ {
		value := reflect.New(method.In(i))
		switch pointer := value.Interface().(type) {
		case *io.Writer:
			*pointer = io.Discard
		case *io.ReadSeeker:
			*pointer = strings.NewReader(words[i-1])
		default:
			if i > len(words) {
				break
			}
			if err := parseWord(words[i-1], pointer); err != nil {
				return nil, fmt.Errorf("argument %s: %w", words[i-1], err)
			}
		}
		in = append(in, value.Elem())
	}
	return in, nil
}

// parseWord decodes word as JSON, or as a string if it isn't valid JSON.
func parseWord(word string, into any) error {
	if !json.Valid([]byte(word)) || reflect.TypeOf(into).Elem().Kind() == reflect.String {
		word = strconv.Quote(strings.Trim(word, `"`))
	}
	decoder := json.NewDecoder(strings.NewReader(word))
	decoder.DisallowUnknownFields()
	return decoder.Decode(into)
}

// sendUnsigned sends a request without a signature. args are the method, the URL, and optionally a bearer token.
func (a *attempt) sendUnsigned(ctx context.Context, args []string) (body []byte, err error) {
	client, err := a.Client()
	if err != nil {
		return nil, err
	}
	defer client.CloseIdleConnections()

	var content io.Reader
	if args[0] == http.MethodPost {
		content = strings.NewReader("hello")
	}
	request, err := http.NewRequestWithContext(ctx, args[0], args[1], content)
	if err != nil {
		return nil, err
	}
	if len(args) > 2 {
		request.Header.Set("Authorization", "Bearer "+args[2])
	}

	err = a.timed(ctx, func() error {
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		defer func() { _ = response.Body.Close() }()
		body, err = io.ReadAll(response.Body)
		if response.StatusCode >= http.StatusMultipleChoices {
			return fmt.Errorf("%s: %s", response.Status, body)
		}
		return err
	})
	return body, err
}
