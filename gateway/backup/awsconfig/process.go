package awsconfig

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

// runProcess runs a credential_process. The S3 library's own implementation handles neither quotes nor a command
// without arguments, and has no limits. The program's output is kept out of errors, since it may contain secrets.
func runProcess(ctx context.Context, command string) (v credentials.Value, err error) {
	var out boundedOutput
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", command)
	cmd.Stdout, cmd.WaitDelay = &out, time.Second
	var got struct {
		AccessKeyID, SecretAccessKey, SessionToken string
		Expiration                                 time.Time
	}
	switch err := cmd.Run(); {
	case len(out) > maxAnswerSize:
		return v, errLongOutput
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // it may leave an agent running
		return v, fmt.Errorf("credential_process has failed (%w): run it by hand to see why", err)
	case json.Unmarshal([]byte(textfile.Decode(out)), &got) != nil || got.AccessKeyID == "" || got.SecretAccessKey == "":
		return v, errors.New("credential_process must print JSON with AccessKeyId, SecretAccessKey and, if they expire, Expiration as in RFC 3339")
	}
	return credentials.Value{AccessKeyID: got.AccessKeyID, SecretAccessKey: got.SecretAccessKey, SessionToken: got.SessionToken, Expiration: got.Expiration}, nil
}

var errLongOutput = fmt.Errorf("credential_process prints more than %d bytes: is it the right program?", maxAnswerSize)

type boundedOutput []byte

func (o *boundedOutput) Write(p []byte) (int, error) {
	*o = append(*o, p...)
	if len(*o) > maxAnswerSize {
		return 0, errLongOutput
	}
	return len(p), nil
}
