# Calls the variants of a few samples. Only the resource `bts_attesters` is special to BTS. variants.sh runs this workflow.
SAMPLES = sorted(glob_wildcards("reads/{sample}.fq").sample)


rule all:
    input:
        "variants.vcf",


rule index:
    input:
        "genome.fa",
    output:
        multiext("genome.fa", ".amb", ".ann", ".bwt", ".pac", ".sa", ".fai"),
    log:
        "logs/index.log",
    shell:
        "bwa index {input} 2>{log}; samtools faidx {input}"


rule align:
    input:
        genome="genome.fa",
        index=rules.index.output,
        reads="reads/{sample}.fq",
    output:
        temp("aligned/{sample}.sam"),
    log:
        "logs/align/{sample}.log",
    threads: 2
    resources:
        mem_mb=3000,
    # With -K, the result does not depend on the number of threads.
    shell:
        r"bwa mem -t {threads} -K 10000000 -R '@RG\tID:{wildcards.sample}\tSM:{wildcards.sample}' {input.genome} {input.reads} >{output} 2>{log}"


rule sort:
    input:
        "aligned/{sample}.sam",
    output:
        "sorted/{sample}.bam",
    shell:
        "samtools sort -o {output} {input}"


rule call:
    input:
        genome="genome.fa",
        index="genome.fa.fai",
        samples=expand("sorted/{sample}.bam", sample=SAMPLES),
    output:
        "variants.vcf",
    log:
        "logs/call.log",
    resources:
        bts_attesters="small,medium,large",
    shell:
        "(bcftools mpileup --no-version -f {input.genome} {input.samples} | bcftools call --no-version -mv >{output}) 2>{log}"
