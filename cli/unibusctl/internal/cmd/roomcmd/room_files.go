package roomcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// withFiles calls do with a client for accessing a room's files as the --identity user. It fails with --direct, because an
// operator who is not a member must not read the files.
func withFiles(a *cmdutil.App, do func(m cmdutil.MemberClient) error) error {
	return cmdutil.WithMemberClient(a, "files are available only to room members, through the API", do)
}

// prepareTransfer reports whether a room is encrypted. If so, it publishes the member's public encryption key, so that
// an owner can encrypt the room's key for them.
func prepareTransfer(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, id bus.RoomID) (isEncrypted bool, err error) {
	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	room, err := m.API.RoomInfo(ctx, id)
	if err != nil || !room.Encrypted {
		return false, err
	}
	_, err = m.Keys.PublishEncryptionKey(ctx)
	return true, err
}

type roomPutOptions struct {
	room    bus.RoomID
	paths   []string
	name    string
	replace bool
}

func roomPutCommand(a *cmdutil.App) *cli.Command {
	var o roomPutOptions
	return &cli.Command{
		Name: "put", ArgsUsage: "ROOM FILE...", Usage: "upload files to a room",
		Description: "Uploads files for the room's members to download. Each file keeps its name unless you set --name. To\n" +
			"upload stdin, use - as FILE together with --name.\n\n" +
			"Uploads are signed, and checked by both the client and the server. A failed upload never leaves a\n" +
			"partial file.\n\n" +
			"   unibusctl room put ops runbook.pdf\n" +
			"   unibusctl room put ops *.log\n" +
			"   journalctl -b | unibusctl room put ops - --name boot.log",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "name", Usage: "store the file as `NAME`; only for a single FILE", Destination: &o.name},
			&cli.BoolFlag{Name: "replace", Usage: "replace an existing file of that name", Destination: &o.replace},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.AppendArg(&o.paths, cmdutil.ParseString)),
		Action: func(c *cli.Context) error {
			if o.name != "" && len(o.paths) > 1 {
				return clierr.Usagef("--name works with only one file, but you specified %d", len(o.paths))
			}
			return withFiles(a, func(m cmdutil.MemberClient) error { return putFiles(c.Context, a, m, o) })
		},
	}
}

// upload is an open local file and the name under which it will be stored.
type upload struct {
	*os.File
	name bus.BlobName
}

// putFiles uploads the files in o.paths to a room, and stops at the first failure.
func putFiles(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, o roomPutOptions) error {
	// Open all files first, so that a missing file or a duplicate name is found before anything is uploaded.
	files := make([]upload, 0, len(o.paths))
	defer func() {
		for _, f := range files {
			_ = f.Close() // read-only, so the error doesn't matter
		}
	}()
	pathByName := map[bus.BlobName]string{}
	for _, path := range o.paths {
		f, err := openUpload(a, path, o.name)
		if err != nil {
			return err
		}
		files = append(files, f)
		if other, isDuplicate := pathByName[f.name]; isDuplicate {
			return bus.E(bus.Invalid, "files %s and %s have the same name; nothing was stored", wording.Quote(other), wording.Quote(path)).
				WithHint("%s %s FILE --name NAME", bus.ShellLiteral(a.Command), o.room)
		}
		pathByName[f.name] = path
	}

	isEncrypted, err := prepareTransfer(ctx, a, m, o.room)
	if err != nil {
		return err
	}

	for storedCount, f := range files {
		if err := putFile(ctx, a, m, o, f, isEncrypted); err != nil {
			if len(files) > 1 {
				a.Infof("%d of %s stored before file %s failed", storedCount, wording.CountWere(len(files), "file"), f.name)
			}
			return &clierr.OutcomeError{Err: err}
		}
	}
	return nil
}

// putFile uploads one file with a progress line, and prints the result.
func putFile(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, o roomPutOptions, f upload, isEncrypted bool) error {
	progress := a.Progress(string(f.name))
	change, err := m.API.PutBlob(ctx, o.room, f.name, f, client.BlobOptions{Replace: o.replace, Progress: progress.Update, Keys: m.Keys})
	progress.Clear()
	if err != nil {
		return err
	}
	if isEncrypted {
		change.Blob.Size = seal.FileContentSize(change.Blob.Size)
	}
	return printFileChange(a, change, "stored", "already there")
}

// openUpload opens the file at path, or stdin if path is "-", for uploading. It is stored under name, which defaults to
// the file's base name.
func openUpload(a *cmdutil.App, path, name string) (upload, error) {
	if name == "" {
		if path == "-" {
			return upload{}, clierr.Usagef("to upload from stdin, give the file a name with --name")
		}
		name = filepath.Base(path)
	}
	blobName, err := bus.ParseBlobName(name)
	if err != nil {
		if e := new(bus.Error); errors.As(err, &e) {
			return upload{}, e.WithHint("%s ROOM %s --name NAME uploads the file under another name", bus.ShellLiteral(a.Command), path)
		}
		return upload{}, err
	}

	if path == "-" {
		f, err := a.SpoolStdin()
		return upload{f, blobName}, err
	}

	f, err := os.Open(path)
	if err != nil {
		return upload{}, bus.E(bus.Invalid, "cannot read the file to upload: %w", err)
	}
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		_ = f.Close() // read-only, so the error doesn't matter
		return upload{}, bus.E(bus.Invalid, "%s is not a regular file", wording.Quote(path)).
			WithHint("%s ROOM - --name NAME stores what is piped", bus.ShellLiteral(a.Command))
	}
	return upload{f, blobName}, nil
}

// printFileChange prints the result of storing or deleting a file. outcome describes the change, and unchangedOutcome
// replaces it if there was nothing to do.
func printFileChange(a *cmdutil.App, change bus.BlobChange, outcome, unchangedOutcome string) error {
	if change.Already {
		outcome = unchangedOutcome
	}

	text := fmt.Sprintf("%s in room %s: %s", change.Blob.Name, change.Room, outcome)
	if a.IsBrief() {
		return a.PrintWrapped("File %s.", text)
	}
	if change.Blob.SHA256 != "" {
		text += fmt.Sprintf(", %s, sha256 %s", wording.FormatSize(change.Blob.Size), change.Blob.SHA256)
	}
	return a.PrintResult(change, "%s", text)
}

type roomGetOptions struct {
	room  bus.RoomID
	name  bus.BlobName
	path  string
	force bool
}

func roomGetCommand(a *cmdutil.App) *cli.Command {
	var o roomGetOptions
	return &cli.Command{
		Name: "get", ArgsUsage: "ROOM NAME [FILE]", Usage: "download a file from a room",
		Description: "Saves the room's file NAME as FILE, or under the same name in the current directory if you omit FILE.\n" +
			"The local file appears only after the download is complete and its checksum is verified.\n\n" +
			"To write to stdout, use - as FILE.\n\n" +
			"   unibusctl room get ops runbook.pdf",
		Flags: []cli.Flag{&cli.BoolFlag{Name: "force", Usage: "overwrite FILE if it exists", Destination: &o.force}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.ParseInto(&o.name, bus.ParseBlobName),
			cmdutil.StringArg(&o.path)),
		Action: func(c *cli.Context) error {
			if c.NArg() == 2 {
				o.path = string(o.name) // FILE was omitted; a file's name in a room contains no path separators
			}
			return withFiles(a, func(m cmdutil.MemberClient) error { return getFile(c.Context, a, m, o) })
		},
	}
}

// getFile downloads a file from a room to o.path, or to stdout if that is "-". The local file appears only once the
// download has succeeded.
func getFile(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, o roomGetOptions) error {
	if _, err := prepareTransfer(ctx, a, m, o.room); err != nil {
		return err
	}

	download := func(to io.Writer) (bus.BlobInfo, error) {
		progress := a.Progress(string(o.name))
		defer progress.Clear()
		return m.API.GetBlob(ctx, o.room, o.name, to, client.BlobOptions{Progress: progress.Update, Keys: m.Keys})
	}

	if o.path == "-" {
		out, err := a.Out.RawWriter()
		if err != nil {
			return err
		}
		if a.JSON {
			return clierr.Usagef("can't write both the file and JSON to stdout: omit --json")
		}
		_, err = download(out)
		return err
	}

	if localfile.Exists(o.path) && !o.force {
		return localfile.ExistsError(o.path)
	}
	f, err := localfile.NewPendingFile(o.path, 0o600)
	if err != nil {
		return fmt.Errorf("cannot write file %s: %w", o.path, err)
	}
	defer f.Cleanup()
	info, err := download(f)
	if err != nil {
		return err
	}
	if err := localfile.Commit(f, o.path, o.force); err != nil {
		return err
	}

	if a.IsBrief() {
		return a.PrintWrapped("Downloaded %s (%s).", o.path, wording.FormatSize(info.Size))
	}
	return a.PrintResult(map[string]any{"room": o.room, "name": info.Name, "size": info.Size, "sha256": info.SHA256, "file": o.path},
		"%s: %s, sha256 %s", o.path, wording.FormatSize(info.Size), info.SHA256)
}

func roomFilesCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	return &cli.Command{
		Name: "files", ArgsUsage: "ROOM", Usage: "list the files in a room",
		Description: "Lists the files that members have uploaded to the room, and how much of its file quota is used.\n\n" +
			"   unibusctl room files ops --json",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return withFiles(a, func(m cmdutil.MemberClient) error { return listFiles(c.Context, a, m, id) })
		},
	}
}

// listFiles prints the files in a room, followed by how much of its quota they use.
func listFiles(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, id bus.RoomID) error {
	ctx, cancel := a.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	list, err := m.API.Blobs(ctx, id)
	if err != nil {
		return err
	}

	room, err := m.API.RoomInfo(ctx, id)
	if err != nil {
		return err
	}
	if room.Encrypted { // the quota still counts the encrypted bytes
		for i, f := range list.Blobs {
			list.Blobs[i].Size = seal.FileContentSize(f.Size)
		}
	}

	var members []bus.MemberInfo
	if !a.JSON && len(list.Blobs) > 0 {
		members, _ = m.API.Members(ctx, id, true /* include former members */) // on error, the table shows keys instead of names
	}

	defer a.Infof("%d of %d files, %s of %s", len(list.Blobs), list.MaxCount, wording.FormatSize(list.Bytes), wording.FormatSize(list.MaxBytes))
	if a.IsBrief() {
		return showFiles(a, list.Blobs, members)
	}
	return term.PrintRows(&a.Console, list, list.Blobs, table.Row{"name", "size", "stored", "by", "sha256"},
		func(f bus.BlobInfo) table.Row {
			return table.Row{f.Name, wording.FormatSize(f.Size), wording.FormatTime(&f.CreatedAt), memberName(members, f.CreatedBy), f.SHA256}
		})
}

func roomRemoveFileCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var name bus.BlobName
	parseRoomAndName := cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&name, bus.ParseBlobName))
	return &cli.Command{
		Name: "rm", ArgsUsage: "ROOM NAME", Usage: "delete a file from a room",
		Description: "Deletes the file NAME for all members. To close the room itself, use `unibusctl room archive`.\n\n" +
			"   unibusctl room rm ops runbook.pdf --yes",
		Before: func(c *cli.Context) error {
			if c.NArg() == 1 {
				return &clierr.UsageError{
					Problem: "NAME is missing: specify the file to delete. Note that the command room rm only deletes files, while room " +
						"archive closes the room itself",
					Next: bus.Command("unibusctl room files %s, or unibusctl room archive %s", c.Args().First(),
						c.Args().First()),
				}
			}
			return parseRoomAndName(c)
		},
		Action: func(c *cli.Context) error {
			return withFiles(a, func(m cmdutil.MemberClient) error { return deleteFile(c.Context, a, m, id, name) })
		},
	}
}

// deleteFile asks for confirmation, and then deletes a file from a room.
func deleteFile(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, id bus.RoomID, name bus.BlobName) error {
	if err := a.Confirm(fmt.Sprintf("delete file %s from room %s for all its members?", name, id)); err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	room, err := m.API.RoomInfo(ctx, id)
	if err != nil {
		return err
	}
	change, err := m.API.DeleteBlob(ctx, id, name)
	if err != nil {
		return err
	}
	if room.Encrypted {
		change.Blob.Size = seal.FileContentSize(change.Blob.Size)
	}
	return printFileChange(a, change, "deleted", "not there")
}
