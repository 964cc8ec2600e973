package cmdline

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// CompletionCommand prints the completion script for a shell.
func CompletionCommand() *cli.Command {
	return &cli.Command{
		Name:      "completion",
		Usage:     "print the shell's completion script",
		ArgsUsage: "bash|zsh|fish",
		Description: `Load it in the running shell, or keep it where the shell looks (the package and
make install do):
   source <(curve-nbd completion bash)
   curve-nbd completion bash > ~/.local/share/bash-completion/completions/curve-nbd
   curve-nbd completion zsh > "${fpath[1]}/_curve-nbd"
   curve-nbd completion fish > ~/.config/fish/completions/curve-nbd.fish`,
		Action: func(ctx *cli.Context) error {
			script, ok := completionScripts[ctx.Args().First()]
			if !ok {
				return plain.UsageErrorf("shell %q: use bash, zsh or fish", ctx.Args().First())
			}
			_, err := fmt.Fprint(ctx.App.Writer, script)
			return err
		},
	}
}

// The scripts give the words up to the cursor to CompletionRequest, which knows the rest
// (completion.go), and leave paths to the shell.
var completionScripts = map[string]string{"bash": bashCompletion, "zsh": zshCompletion, "fish": fishCompletion}

// bash takes words apart at ":" and "=", which then are words too, and puts in only what
// comes behind the last of them.
const bashCompletion = `# bash completion for curve-nbd
_curve_nbd() {
  local -a words=() answers=()
  local word joined= breaks='^[:=]+$'
  for word in "${COMP_WORDS[@]:0:COMP_CWORD+1}"; do
    if [[ ${#words[@]} -gt 1 && ( -n $joined || $word =~ $breaks ) ]]; then
      words[-1]+=$word
    else
      words+=("$word")
    fi
    joined=
    [[ $word =~ $breaks ]] && joined=yes
  done
  local current=${words[-1]} last=${COMP_WORDS[COMP_CWORD]}
  [[ $last =~ $breaks ]] && last=
  local kept=${current%"$last"}
  mapfile -t answers < <("${words[0]/#\~\//$HOME/}" ` + CompletionRequest + ` "${words[@]:1}" 2>/dev/null)

  COMPREPLY=()
  local kind skip
  read -r kind skip <<<"${answers[0]}"
  case $kind in
    words)
      for word in "${answers[@]:1}"; do
        word=${word%%$'\t'*}
        COMPREPLY+=("${word#"$kept"}")
      done
      [[ ${COMPREPLY[0]} != *: ]] || compopt -o nospace 2>/dev/null
      ;;
    files | dirs)
      # What is quoted, readline finds by itself, with the option.
      local flag=-f otherwise=default
      [[ $kind == dirs ]] && flag=-d otherwise=dirnames
      while IFS= read -r word; do
        word=${current:0:skip}$word
        COMPREPLY+=("${word#"$kept"}")
      done < <(compgen "$flag" -- "${current:skip}")
      compopt -o filenames -o "$otherwise" 2>/dev/null
      ;;
  esac
}
complete -F _curve_nbd curve-nbd
`

// zsh runs the whole file as the function that has its name, once: the function then redefines itself.
const zshCompletion = `#compdef curve-nbd
_curve-nbd() {
  local -a answers candidates
  local line
  answers=("${(@f)$("${words[1]/#\~\//$HOME/}" ` + CompletionRequest + ` "${(@Q)words[2,CURRENT]}" 2>/dev/null)}")
  case ${answers[1]} in
    files*) compset -p "${answers[1]#* }"; _files ;;
    dirs*) compset -p "${answers[1]#* }"; _files -/ ;;
    words)
      for line in "${(@)answers[2,-1]}"; do
        candidates+=("${${line%%$'\t'*}//:/\\:}:${line#*$'\t'}")
      done
      local -a suffix
      [[ ${answers[2]%%$'\t'*} == *: ]] && suffix=(-S '')
      _describe curve-nbd candidates "${suffix[@]}"
      ;;
  esac
}
if [[ ${funcstack[1]} == _curve-nbd ]]; then
  _curve-nbd "$@"
else
  compdef _curve-nbd curve-nbd
fi
`

const fishCompletion = `# fish completion for curve-nbd
function __curve_nbd_complete
    set -l words (commandline -opc) (commandline -ct)
    set -l program (string replace -r '^~/' "$HOME/" -- $words[1])
    set -l answers ($program ` + CompletionRequest + ` $words[2..-1] 2>/dev/null)
    set -l kind (string split ' ' -- $answers[1])
    switch "$kind[1]"
        case words
            printf '%s\n' $answers[2..-1]
        case files dirs
            set -l prefix (string sub -l $kind[2] -- $words[-1])
            set -l path (string sub -s (math $kind[2] + 1) -- $words[-1])
            set -l offer __fish_complete_path
            test $kind[1] = dirs; and set offer __fish_complete_directories
            for found in ($offer "$path")
                echo "$prefix$found"
            end
    end
end
complete -c curve-nbd -f -a '(__curve_nbd_complete)'
`
