"""Writes a model for llama.cpp that follows script.py: `scripted_gguf.py FILE`.

Its embeddings are one-hot and its only layer is zero, so the output matrix is a table of each token's successors.
"""

import sys
from itertools import pairwise

import gguf
import numpy as np
from script import CALLS, CONCLUSION, CUE, DOCUMENTS, REMARKS, THOUGHTS

WIDTH, END = 512, "<|im_end|>"


def transitions():
    """Yields a token, a successor and its logit."""
    sections = [
        ("assistant\n", ["<think>"], None, 60),
        ("<think>", THOUGHTS, "\n</think>", 60),
        ("\n</think>", REMARKS, "<tool_call>", 60),
        ("<tool_call>", CALLS, END, 60),
        ("\n</think>", [f"\n\n{text}" for text in DOCUMENTS], END, 30),
        ("\n</think>", ["\n\n<tool_call>|" + CALLS[0]], END, 30),
        (CUE, [CONCLUSION], END, 60),
    ]
    for before, variants, after, logit in sections:
        for rank, variant in enumerate(variants):
            for token, successor in pairwise(filter(None, [before, *variant.split("|"), after])):
                yield token, successor, logit - rank / 10


def main():
    pieces = sorted({token for *pair, _ in transitions() for token in pair} - {END})
    controls, raw = ["<unk>", "<|im_start|>", END], [f"<0x{byte:02X}>" for byte in range(256)]
    tokens, kinds = controls + raw + pieces, gguf.TokenType
    writer = gguf.GGUFWriter(sys.argv[1], "llama")
    writer.add_block_count(1)
    writer.add_context_length(2048)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(WIDTH)
    writer.add_head_count(8)
    writer.add_layer_norm_rms_eps(1e-9)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(tokens)
    writer.add_token_types([kinds.CONTROL] * 3 + [kinds.BYTE] * 256 + [kinds.USER_DEFINED] * len(pieces))
    writer.add_eos_token_id(tokens.index(END))
    writer.add_add_bos_token(False)
    writer.add_add_space_prefix(False)
    table = np.zeros((len(tokens), WIDTH), np.float32)
    for token, successor, logit in transitions():
        table[tokens.index(successor), tokens.index(token)] = logit / WIDTH**0.5
    writer.add_tensor("output.weight", table)
    writer.add_tensor("token_embd.weight", np.eye(len(tokens), WIDTH, dtype=np.float32))
    for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"):
        writer.add_tensor(f"{name}.weight", np.ones(WIDTH, np.float32))
    for name in ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"):
        writer.add_tensor(f"blk.0.{name}.weight", np.zeros((WIDTH, WIDTH), np.float32))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    main()
