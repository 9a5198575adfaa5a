#!/usr/bin/env bash
# Runs variants.smk on three workers of different sizes, which see neither each other's networks nor the workflow's directory. One worker is
# killed, one replica lies, and the workers check the last rule. The result must equal that of a local run. Needs root, bwa, samtools, bcftools,
# bubblewrap, snakemake-executor-plugin-bts, and all that lab.sh needs.
source "$(dirname "$0")/lab.sh"
PATH=$(dirname "$python"):$PATH

echo "== a random genome, and reads of four samples with mutations"
mkdir -p here/reads
cp "$examples/variants.smk" here/Snakefile
"$python" -c 'import random; print(">chr1", "".join(random.Random(1).choices("ACGT", k=200_000)), sep="\n")' >here/genome.fa
for sample in 1 2 3 4; do
    wgsim -S $sample -N 10000 -1 100 here/genome.fa here/reads/s$sample.fq /dev/null &>/dev/null
done
cp -r here spread

echo "== on this host"
(cd here && snakemake --cores 2 --quiet all)

echo "== on three workers, while one replica lies"
start_lab small medium large
let_a_replica_lie
work_as() {
    ip netns exec "$1" bts-snakemake-worker --config "$1.toml" --trust alice --sandbox --slots "$2" --memory "$3" &>"$1.log" &
    disown
}
work_as small 1 2G
work_as large 4 8G
work_as medium 2 4G
kill_during snakemake medium $! 1 &
killer=$!
(cd spread && snakemake --executor bts --jobs 10 --bts-workers small,medium,large --quiet rules)
wait $killer

cmp here/variants.vcf spread/variants.vcf
echo "== both runs have found the same $(grep -cv '^#' spread/variants.vcf) variants"
cd spread
grep -E '^"(small|medium|large)" =' ../cluster.toml >attesters.toml
receipt=.snakemake/bts/receipts/variants.vcf
bts receipt verify $receipt.json --task "$(cat $receipt.task)" --return variants.vcf --attesters attesters.toml --queue snakemake
