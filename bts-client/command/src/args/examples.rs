//! The examples on the help pages. A test in `help.rs` parses each example.

/// The path of each command, and its example.
pub(super) const EXAMPLES: &[(&str, &str)] = &[
    ("up", "bts up --demo"),
    ("console", "bts console --port 8080"),
    ("out", r#"bts out '("job", 1)' '("job", 2)'"#),
    ("rd", r#"bts rd '("job", int)' --timeout 10"#),
    ("rdp", r#"bts rdp --all '("job", _)'"#),
    ("take", r#"bts take '("job", int)'"#),
    ("inp", r#"bts inp --up-to 10 '("job", int)'"#),
    ("swap", r#"bts swap '("job", int)' '("done", $1)'"#),
    ("swapp", r#"bts swapp '("job", int)' '("done", $1)'"#),
    (
        "work",
        r#"bts work '("page", string)' --field 1 --slots 8 -- ./crawl {}"#,
    ),
    ("claim", CLAIM),
    ("claims ls", r#"bts claims ls '("page", _)'"#),
    ("claims break", r#"bts claims break '("page", "/faq")'"#),
    ("claims retry", r#"bts claims retry '("page", _)'"#),
    ("claims discard", r#"bts claims discard '("page", "/faq")'"#),
    ("remove", r#"bts remove '("job", _)'"#),
    ("hold", r#"bts hold '("online", "paris")' -- ./server"#),
    ("count", r#"bts count '("job", _)'"#),
    ("wait-none", r#"bts wait-none '("job", _)'"#),
    ("watch", r#"bts watch --existing --taken '("job", _)'"#),
    ("load", "bts load tuples.txt"),
    ("dump", "bts dump > tuples.txt"),
    ("purge", r#"bts purge '("scan", string, bytes)'"#),
    ("seal create", SEAL),
    (
        "seal replace",
        "bts --space payroll.sealed --sealed alice seal replace --remove bob",
    ),
    (
        "seal show",
        "bts --space payroll.sealed --sealed alice seal show",
    ),
    ("seal forget", "bts --space payroll.sealed seal forget"),
    ("tasks map", MAP),
    ("tasks work", "bts tasks work hashes -- sha256sum {}"),
    ("tasks push", PUSH),
    (
        "tasks wait",
        "bts tasks wait builds hello --receipt hello.json",
    ),
    (
        "tasks debug",
        "bts tasks debug ocr scans/a.tiff -- ./ocr {}",
    ),
    ("tasks logs", "bts tasks logs builds hello --follow"),
    ("tasks results", "bts tasks results hashes --follow"),
    ("tasks ls", "bts tasks ls hashes --state failed"),
    ("tasks show", "bts tasks show builds hello"),
    (
        "tasks answers",
        "bts tasks answers builds hello answers && diff -r answers/paris answers/kyoto",
    ),
    ("tasks cancel", "bts tasks cancel builds hello"),
    ("tasks retry", "bts tasks retry hashes"),
    ("tasks rm", "bts tasks rm ocr --job night"),
    ("tasks clear", "bts tasks clear hashes"),
    ("tasks migrate", "bts tasks migrate --workers bob,carol"),
    ("receipt verify", VERIFY),
    (
        "receipt pem",
        "bts receipt pem attesters.toml paris > paris.pem",
    ),
    ("key get", "bts key get config/color"),
    ("key set", "bts key set config/color blue --if-version 0"),
    ("key once", "bts key once release/1.0 approved"),
    (
        "key set-if-absent",
        "bts key set-if-absent seen/faq paris --ttl 3600",
    ),
    ("key delete", "bts key delete config/color"),
    (
        "key hold",
        "bts key hold services/web paris:8080 -- ./server",
    ),
    ("key ls", "bts key ls config/"),
    ("key watch", "bts key watch --prefix config/"),
    ("counter add", "bts counter add builds 5"),
    ("counter get", "bts counter get builds"),
    ("log append", "bts log append events deployed"),
    ("log read", "bts log read events --from 10 --follow"),
    ("lock run", "bts lock run deploy -- ./deploy.sh"),
    ("lock list", "bts lock list"),
    ("lock semaphore", "bts lock semaphore gpus 4 -- ./train"),
    (
        "lock elect",
        "bts lock elect scheduler paris:8080 -- ./scheduler",
    ),
    ("lock leader", "bts lock leader scheduler --follow"),
    ("lock barrier", "bts lock barrier start 3"),
    ("cluster status", "bts cluster status --ready"),
    ("cluster spaces", "bts cluster spaces"),
    ("cluster show", "bts cluster show > cluster.toml"),
    ("cluster pending", "bts cluster pending"),
    (
        "cluster change",
        "bts cluster change --remove eve --dry-run",
    ),
    ("cluster repair", "bts cluster repair replica-2"),
    ("cluster invite", JOIN),
    ("cluster join", JOIN),
    ("cluster found", FOUND),
    (
        "cluster backup",
        "bts cluster backup saved.bts && bts cluster backup --verify saved.bts",
    ),
    (
        "cluster rescue",
        "bts cluster rescue paris=disks/paris oslo=disks/oslo lima=disks/lima saved.bts",
    ),
    (
        "cluster migrate",
        "bts cluster migrate old.bts new.bts\n\
         bts cluster migrate paris=disks/paris oslo=disks/oslo lima=disks/lima new.bts",
    ),
    (
        "cluster restore",
        "bts cluster restore saved.bts --cluster cluster.toml --data-dir restored --dry-run",
    ),
    (
        "cluster evidence",
        "bts cluster evidence --output evidence.txt",
    ),
    (
        "cluster evidence check",
        "bts cluster evidence check evidence.txt --cluster cluster.toml",
    ),
    ("replica", "bts replica --config replica-0.toml"),
    (
        "certs",
        "bts certs cluster site --replicas 4 --clients alice",
    ),
    ("serve", "bts serve --socket ~/.bts/serve.sock"),
    ("bench", "bts bench --clients 1,32 --seconds 5"),
    (
        "completions",
        "bts completions bash > ~/.local/share/bash-completion/completions/bts",
    ),
    ("man", "bts man ~/.local/share/man/man1"),
];

const CLAIM: &str = r#"# Replace one ("number", N) with ("square", N, N*N)
bts claim '("number", int)' --field 1 -- sh -c 'read n; echo "(\"square\", $n, $((n * n)))"'"#;

const SEAL: &str = r#"# alice founds the key, and shares it with bob
bts --space payroll.sealed seal create --fields open,matchable,secret bob
bts --space payroll.sealed --sealed alice out '("salary", "carol", 5200)'
bts --space payroll.sealed --sealed alice rdp '("salary", "carol", int)'"#;

const MAP: &str = r"find . -type f | bts tasks map hashes -- sha256sum {} > sums
ls scans/*.tiff | bts tasks map ocr --job night --file {} --file model \
    --return 'out/*' --results results -- ./ocr {}";

const PUSH: &str = r"ls *.iso | bts tasks push hashes
echo hello.tar.gz | bts tasks push builds --id hello --attesters paris,oslo,lima,kyoto --agree 3";

const VERIFY: &str = r"bts receipt verify hello.json --attesters attesters.toml --agree 3 --queue builds \
    --task hello.tar.gz --output hello.deb
bts receipt verify hello.json --attesters attesters.toml --queue builds \
    --task hello --file hello.tar.gz --return hello.deb";

const JOIN: &str = "ann$ bts cluster invite
bob$ bts cluster join INVITATION --name bob    # prints a join code, and waits
ann$ bts cluster change --add CODE
bob$ bts tasks ls";

const FOUND: &str =
    "paris$ bts cluster join --new --name paris --replica paris.example:7400  # on each of four hosts
ann$   bts cluster join --new --name ann
each$  bts cluster found --add-operator CODE --add-replica CODE --add-replica CODE ...
paris$ bts replica";
