package main

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

// maxCredentialBytes has room for a session token.
const maxCredentialBytes = 16 << 10

// placeFlags describe a place that is no target. No flag takes a secret: every user can see command lines.
func placeFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "endpoint", Usage: "S3 is at `URL`", DefaultText: "$AWS_ENDPOINT_URL, or Amazon"},
		&cli.StringFlag{Name: "region", Usage: "the bucket is in `REGION`", DefaultText: "$AWS_REGION, or ask S3"},
		&cli.StringFlag{
			Name: "secret-file", Usage: "read AWS_ACCESS_KEY_ID=..., AWS_SECRET_ACCESS_KEY=... and optionally AWS_ENDPOINT_URL=... and AWS_REGION=... from `FILE`",
			DefaultText: "from the environment",
		},
		&cli.StringFlag{Name: "profile", Usage: "use the profile `NAME` of ~/.aws, or of --secret-file", DefaultText: "$AWS_PROFILE, or default"},
		&cli.BoolFlag{Name: "instance-role", Usage: "use the IAM role of the gateway's machine or container"},
		&cli.StringFlag{Name: "addressing", Usage: "put the bucket into the path or the host name: `path|virtual|auto`", DefaultText: "auto"},
		&cli.StringFlag{Name: "ca-file", Usage: "also trust the authorities in the PEM `FILE` for S3", DefaultText: "$AWS_CA_BUNDLE"},
		&cli.StringFlag{Name: "key-file", Usage: "the backups are encrypted with the key in `FILE`: 64 random hex digits, as from openssl rand -hex 32"},
	}
}

// noEncryptionFlag is for the commands that can make a new place.
func noEncryptionFlag() cli.Flag {
	return &cli.BoolFlag{Name: "no-encryption", Usage: "let a new place on S3 be without a key, so that whoever has the bucket can read the backups"}
}

// asOfFlag is for the commands that only read a place.
func asOfFlag() cli.Flag {
	return &cli.StringFlag{Name: "as-of", Usage: "read a bucket with versions as it was at `TIME`, such as 2027-01-31T12:00:00Z"}
}

// chooseTime applies --as-of to a place.
func chooseTime(ctx *cli.Context, p *controlpb.BackupPlace) error {
	at, err := time.Parse(time.RFC3339, ctx.String("as-of"))
	switch when := objects.AsOfMark + at.UTC().Format(time.RFC3339Nano); {
	case strings.Contains(p.Name+p.Url, objects.AsOfMark):
		return plain.UsageErrorf("give the time with --as-of, to `backup list`, `backup restore` or `backup verify`")
	case !ctx.IsSet("as-of"):
	case err != nil || at.IsZero():
		return plain.UsageErrorf("--as-of needs a time with its zone, such as 2027-01-31T12:00:00Z or 2027-01-31T13:00:00+01:00")
	case filepath.IsAbs(p.Url):
		return plain.UsageErrorf("a directory keeps no old versions: leave --as-of out")
	case p.Url != "":
		p.Url += when
	default:
		p.Name += when
	}
	return nil
}

// backupPlace reads s3://BUCKET/PREFIX, a directory, or the name of a target.
func backupPlace(ctx *cli.Context, text string) (p *controlpb.BackupPlace, err error) {
	if ctx.Bool("no-encryption") && ctx.IsSet("key-file") {
		return nil, plain.UsageErrorf("give --key-file or --no-encryption, not both")
	}
	p = &controlpb.BackupPlace{}
	switch dir := strings.TrimPrefix(text, "file://"); {
	case strings.HasPrefix(text, "s3://"):
		p, err = s3Place(ctx, text)
	case strings.Contains(dir, ":/"), strings.HasPrefix(text, "s3:"):
		err = plain.UsageErrorf("write the place as s3://BUCKET/PREFIX, with --endpoint for the server, or as a directory")
	case strings.ContainsAny(dir, "/."):
		p.Url, err = filepath.Abs(dir)
		for _, f := range placeFlags() {
			if name := f.Names()[0]; name != "key-file" && ctx.IsSet(name) {
				say(ctx, "warning: --%s is ignored, as the place is a directory; S3 is written s3://BUCKET/PREFIX", name)
			}
		}
	default:
		for _, f := range append(placeFlags(), noEncryptionFlag()) {
			if name := f.Names()[0]; ctx.IsSet(name) {
				return nil, plain.UsageErrorf("--%s does not go with the name of a target, which has its own; a directory is written ./%s", name, text)
			}
		}
		p.Name = text
	}
	if err == nil && ctx.IsSet("key-file") {
		p.Key, err = readBackupKey(ctx)
	}
	if err == nil {
		p.NoEncryption = ctx.Bool("no-encryption")
		err = chooseTime(ctx, p)
	}
	return p, err
}

// s3Place takes each setting from a flag, else from --secret-file, else from the environment, else from a profile.
// The credentials come from one source alone. With --secret-file, ~/.aws is not read: it may describe another server.
func s3Place(ctx *cli.Context, text string) (*controlpb.BackupPlace, error) {
	file, err := readSecretFile(ctx)
	if err != nil {
		return nil, err
	}
	get := os.Getenv
	if ctx.IsSet("secret-file") || ctx.String("profile") != "" || ctx.Bool("instance-role") {
		get = file.get
	}
	l := objects.Location{
		URL:       strings.TrimRight(text, "/"),
		Endpoint:  cmp.Or(ctx.String("endpoint"), endpointOf(file.get), endpointOf(os.Getenv)),
		Region:    cmp.Or(ctx.String("region"), regionOf(file.get), regionOf(os.Getenv)),
		AccessKey: get(awsAccessKey), SecretKey: get(awsSecretKey), SessionToken: get(awsSessionToken),
		InstanceRole: ctx.Bool("instance-role"), Addressing: ctx.String("addressing"),
	}
	if err := checkSecretFile(ctx, file, l); err != nil {
		return nil, err
	}
	if decoded, err := url.PathUnescape(text); err == nil && decoded != text && utf8.ValidString(decoded) {
		say(ctx, "warning: %%XX in the prefix stands for one character, unlike in the AWS tools: write %%25 for a percent sign")
	}
	err = l.Complete(ctx.Context, objects.Lookup{
		Profile: ctx.String("profile"), NoProfile: ctx.IsSet("secret-file"), CAFile: ctx.String("ca-file"),
		Warn: func(err error) {
			say(ctx, "warning: a setting of the AWS tools is ignored: %s", plain.Name(err.Error()))
		},
	})
	if err != nil {
		return nil, err
	}
	return &controlpb.BackupPlace{
		Url: l.URL, Endpoint: l.Endpoint, Region: l.Region, Addressing: l.Addressing, DualStack: l.DualStack, Authorities: l.Authorities,
		AccessKey: l.AccessKey, SecretKey: l.SecretKey, SessionToken: l.SessionToken, Expires: l.Expires, Profile: l.Profile, InstanceRole: l.InstanceRole,
	}, nil
}

// readSecretFile returns an empty one without the flag.
func readSecretFile(ctx *cli.Context) (secretFile, error) {
	if !ctx.IsSet("secret-file") {
		return secretFile{}, nil
	}
	if ctx.Bool("instance-role") {
		return secretFile{}, plain.UsageErrorf("give either --secret-file or --instance-role")
	}
	text, err := readCredentialFile(ctx, "secret-file")
	if err == nil && ctx.String("profile") != "" {
		text, err = onlyProfile(text, ctx.String("profile"))
	}
	if err != nil {
		return secretFile{}, err
	}
	return parseCredentials(text)
}

// checkSecretFile names what a file says, and p does not use.
func checkSecretFile(ctx *cli.Context, file secretFile, p objects.Location) error {
	if file.serverLine != 0 && p.Endpoint == "" {
		return plain.UsageErrorf("--secret-file: line %d seems to name a server in a form that is not known, and the request would go to Amazon: "+
			"write it as %s=URL, or remove it", file.serverLine, awsEndpoint)
	}
	for _, line := range file.unused {
		say(ctx, "warning: --secret-file: line %d has something that is ignored: only %s, %s, %s, %s and %s count",
			line, awsAccessKey, awsSecretKey, awsSessionToken, awsEndpoint, awsRegion)
	}
	for _, line := range file.literal {
		fmt.Fprintf(ctx.App.ErrWriter, "warning: --secret-file: the value in line %d is empty, or has $, a lone quote or a final \\, "+
			"which no shell reads here: write the value itself\n", line)
	}
	for variable, used := range map[string]string{awsS3Endpoint: p.Endpoint, awsEndpoint: p.Endpoint, awsRegion: p.Region, awsOtherRegion: p.Region} {
		if value := file.get(variable); value != "" && value != used {
			say(ctx, "warning: --secret-file: its %s is ignored, as a flag or another line overrides it", variable)
		}
	}
	return nil
}

// readBackupKey never advises a new key: the place may have backups, and the file may be the only copy of theirs.
func readBackupKey(ctx *cli.Context) ([]byte, error) {
	text, err := readCredentialFile(ctx, "key-file")
	if err != nil {
		return nil, err
	}
	const needs = "--key-file needs the key of these backups as 64 hex digits"
	digits := strings.TrimPrefix(textfile.Value(text), "0x")
	key, err := hex.DecodeString(digits)
	if _, other := errors.AsType[hex.InvalidByteError](err); other {
		return nil, plain.UsageErrorf("%s, but the file has other characters than 0-9 and a-f: is it the right file?", needs)
	}
	if len(digits) != 2*repository.KeySize {
		return nil, plain.UsageErrorf("%s, but the file has %d: is it the right file, and complete?", needs, len(digits))
	}
	return key, nil
}

// readCredentialFile keeps the path out of errors: it may be the secret itself, by mistake.
func readCredentialFile(ctx *cli.Context, flag string) (string, error) {
	var text string
	f, err := os.Open(ctx.String(flag))
	if err == nil {
		defer f.Close()
		text, err = textfile.ReadFrom(f, "the file", maxCredentialBytes)
	}
	if withPath, ok := errors.AsType[*os.PathError](err); ok {
		err = withPath.Err
	}
	if err != nil {
		return "", plain.UsageErrorf("--%s: %v", flag, err)
	}
	return text, nil
}

// withoutSecrets shortens an S3 URL into which somebody may have written credentials.
func withoutSecrets(arg string) string {
	if strings.HasPrefix(arg, "s3:") && strings.ContainsAny(arg, "@?") {
		return "s3://..."
	}
	return arg
}
