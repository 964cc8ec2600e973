package main

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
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
		&cli.StringFlag{Name: "key-file", Usage: "the backups are encrypted with the key in `FILE`: 64 random hex digits"},
	}
}

// backupPlace reads s3://BUCKET/PREFIX, a directory, or the name of a target.
func backupPlace(ctx *cli.Context, text string) (p *controlpb.BackupPlace, err error) {
	p = &controlpb.BackupPlace{}
	switch dir := strings.TrimPrefix(text, "file://"); {
	case strings.HasPrefix(text, "s3://"):
		p, err = s3Place(ctx, text)
	case strings.Contains(dir, ":/"), strings.HasPrefix(text, "s3:"):
		err = usage.Errorf("write the place as s3://BUCKET/PREFIX, with --endpoint for the server, or as a directory")
	case strings.ContainsAny(dir, "/."):
		p.Url, err = filepath.Abs(dir)
		for _, name := range []string{"endpoint", "region", "secret-file"} {
			if ctx.IsSet(name) {
				say(ctx, "warning: --%s is ignored, as the place is a directory; S3 is written s3://BUCKET/PREFIX", name)
			}
		}
	default:
		for _, f := range placeFlags() {
			if name := f.Names()[0]; ctx.IsSet(name) {
				return nil, usage.Errorf("--%s does not go with the name of a target, which has its own; a directory is written ./%s", name, text)
			}
		}
		p.Name = text
	}
	if err == nil && ctx.IsSet("key-file") {
		p.Key, err = readBackupKey(ctx)
	}
	return p, err
}

// s3Place takes the endpoint and the region from a flag, else from --secret-file, else from the
// environment. The credentials come from the file alone if there is one.
func s3Place(ctx *cli.Context, url string) (*controlpb.BackupPlace, error) {
	var file secretFile
	get := os.Getenv
	if ctx.IsSet("secret-file") {
		text, err := readCredentialFile(ctx, "secret-file")
		if err != nil {
			return nil, err
		}
		if file, err = parseCredentials(text); err != nil {
			return nil, err
		}
		get = file.get
	}
	p := &controlpb.BackupPlace{
		Url:       strings.TrimRight(url, "/"),
		Endpoint:  cmp.Or(ctx.String("endpoint"), endpointOf(file.get), endpointOf(os.Getenv)),
		Region:    cmp.Or(ctx.String("region"), regionOf(file.get), regionOf(os.Getenv)),
		AccessKey: get(awsAccessKey), SecretKey: get(awsSecretKey), SessionToken: get(awsSessionToken),
	}
	if file.serverLine != 0 && p.Endpoint == "" {
		return nil, usage.Errorf("--secret-file: line %d seems to name a server in a form that is not known, and the request would go to Amazon: "+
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
	return p, nil
}

func readBackupKey(ctx *cli.Context) ([]byte, error) {
	text, err := readCredentialFile(ctx, "key-file")
	if err != nil {
		return nil, err
	}
	key, err := hex.DecodeString(strings.Join(strings.Fields(text), ""))
	if err != nil || len(key) != repository.KeySize {
		return nil, usage.Errorf("--key-file needs 64 hex digits: name the file with the key of these backups, or for a new place make one with `openssl rand -hex 32`")
	}
	return key, nil
}

// readCredentialFile keeps the path out of errors: it may be the secret itself, by mistake.
func readCredentialFile(ctx *cli.Context, flag string) (string, error) {
	var data []byte
	f, err := os.Open(ctx.String(flag))
	if err == nil {
		defer f.Close()
		data, err = io.ReadAll(io.LimitReader(f, maxCredentialBytes+1))
	}
	if err != nil {
		return "", usage.Errorf("--%s: %v", flag, errors.Unwrap(err))
	}
	if len(data) > maxCredentialBytes {
		return "", usage.Errorf("--%s has more than %d bytes: is it the right file?", flag, maxCredentialBytes)
	}
	return string(data), nil
}

// withoutSecrets shortens an S3 URL into which somebody may have written credentials.
func withoutSecrets(arg string) string {
	if strings.HasPrefix(arg, "s3:") && strings.ContainsAny(arg, "@?") {
		return "s3://..."
	}
	return arg
}
